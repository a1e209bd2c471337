"""Small trainings that save, and the state of their checkpoints."""

import os
import signal
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from raftkv.torch import checkpoint
from raftkv.training import manifest
from tests.frameworks.faults import die
from tests.frameworks.programs import note

KILLED = 9
CLOCK_TICK_S = 0.005
"""After this pause, a deletion gives its directory a later time than the last save has."""


def steps_in(folder):
    return sorted(int(each.name.split("-")[1]) for each in Path(folder).glob("step-*"))


def counting(folder_of="saved", total=3, killed_in_save=None, notice=None, **options):
    dist.init_process_group("gloo")
    state = {"a": torch.zeros(1), "b": torch.zeros(1)}
    for step in checkpoint.steps(
        state, folder_of.format(dist.get_rank()), total=total, every=1, keep=1, generators=True, **options
    ):
        note("step", step)
        if step + 1 == killed_in_save:
            dcp.FileSystemWriter.finish = lambda *_, **__: die()
        if step + 1 == notice:
            signal.raise_signal(signal.SIGTERM)


def intact(folder):
    """The steps of the checkpoints that are whole."""
    found = map(manifest.read, manifest.locations_in(str(folder)))
    return sorted(each.step for each in found if not (each.unfinished or each.damage()))


def let_time_pass(folder):
    """The Trainer rotates by the times of directories only if they are more than a second apart."""
    for index, each in enumerate(sorted(folder.glob("*/"), key=lambda each: (each.stat().st_mtime_ns, each.name))):
        os.utime(each, (1e9 + 60 * index,) * 2)
