"""A worker of a rehearsal. Its arguments are the folder of the run, and the working directory."""

import os
import random
import runpy
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import torch

from raftkv.client.jobs.worker import JOB, ROUND
from raftkv_chaos.rehearse.trace import Kind, Plan
from raftkv_chaos.rehearse.worker.guard import Guard
from raftkv_chaos.rehearse.worker.patches import Patches
from raftkv_chaos.rehearse.worker.recorder import Recorder

MAX_ERROR = 600


def main() -> None:
    """Runs the program of the plan."""
    folder, os.environ["PWD"] = Path(sys.argv[1]), sys.argv[2]
    os.chdir(os.environ["PWD"])
    plan, patches = Plan.read(folder), Patches()
    recorder = Recorder(folder, plan)
    Guard(folder, plan, recorder.refuse).install(patches)
    recorder.install(patches)
    if plan.outside_job:
        del os.environ[JOB]
        nodes = int(os.environ["GROUP_WORLD_SIZE"])  # which `attach` would set
        patches.before("lightning.pytorch.trainer.trainer:Trainer.__init__", lambda call: call.update(num_nodes=nodes))
    _seed()
    try:
        _run(plan.program)
    except Exception as error:
        traceback.print_exc()  # the command may end this process before Python has printed it
        recorder.write(Kind.ERROR, f"{type(error).__name__}: {error}"[:MAX_ERROR])
        raise


def _seed() -> None:
    """Makes the runs of a program without a seed comparable. As in a real job, each rank and each restart draws other numbers."""
    seed = 1_000_003 * int(os.environ[ROUND]) + int(os.environ["RANK"])
    random.seed(seed)
    torch.manual_seed(seed)
    with suppress(ImportError):
        import_module("numpy.random").seed(seed)


def _run(program: list[str]) -> None:
    is_module = program[0] == "-m"
    sys.argv = program[is_module:]
    sys.path.insert(0, str(Path.cwd() if is_module else Path(sys.argv[0]).resolve().parent))
    if is_module:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")


main()
