"""Observes a training: its samples, weights, checkpoints and output."""

import torch
import torch.distributed as dist

from tests.frameworks import programs, tiny
from tests.frameworks.worlds import Job

QUIET = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}


def rows():
    """Two workers train them in three steps."""
    return [{"ids": 0, "inputs": inputs, "labels": labels} for inputs, labels in zip(*tiny.samples()[:24], strict=True)]


def note_weights(model):
    programs.note("weights", torch.cat([each.flatten() for each in model.state_dict().values()]).tolist())


def calm_and_job(endpoints, folder, program, **options):
    return [Job(endpoints, folder / name, program, **options) for name in ("calm", "disturbed")]


class Gathering(programs.Network):
    def forward(self, ids, inputs, labels=None):
        if dist.is_initialized():
            dist.all_gather([torch.empty_like(ids) for _ in range(dist.get_world_size())], ids)
        return super().forward(ids, inputs, labels)
