"""A loop with an `ElasticSampler` resumes on more workers, although each rank has its own histogram and a load resets a value."""

import os
import subprocess
import sys
from pathlib import Path


def train():
    import torch  # noqa: PLC0415  # only the worker needs it

    from raftkv.torch import checkpoint  # noqa: PLC0415

    class Window(torch.nn.BatchNorm1d):
        def load_state_dict(self, _state):
            self.reset_running_stats()

    torch.distributed.init_process_group("gloo")
    state = {"histogram": torch.full((8,), torch.distributed.get_rank()), "window": Window(1)}
    loader = torch.utils.data.DataLoader(range(8), batch_sampler=checkpoint.ElasticSampler(range(8), global_batch=4))
    with checkpoint.steps(state, "saved", total=torch.distributed.get_world_size(), every=1, loader=loader) as loop:
        for _ in loop:
            for rows, _weight in loop.batches:
                state["histogram"][rows] += 1
                state["window"](rows.float()[:, None])
                with Path("samples").open("a") as file:
                    file.write("".join(f"{row}\n" for row in rows.tolist()))
    torch.distributed.destroy_process_group()


if "RANK" in os.environ:
    train()
else:
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--rdzv-backend=raftkv"]
    torchrun.append(f"--rdzv-endpoint={os.environ['RAFTKV_ENDPOINTS']}")
    subprocess.run([*torchrun, "--rdzv-id=small", __file__], check=True)
    os.environ["RAFTKV_RESUME_FROM"] = "small"
    subprocess.run([*torchrun, "--rdzv-id=large", "--nproc-per-node=2", __file__], check=True)
    assert sorted(map(int, Path("samples").read_text().split())) == list(range(8))
