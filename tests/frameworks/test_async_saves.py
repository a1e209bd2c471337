"""The training goes on while its checkpoint is written."""

import os
import signal
import threading
import time
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from lightning.pytorch.plugins.io import AsyncCheckpointIO, TorchCheckpointIO
from torch.distributed.checkpoint import FileSystemWriter

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.torch import checkpoint
from raftkv.training import manifest
from tests.frameworks import programs, tiny
from tests.frameworks.worlds import PATIENCE_S, Job

pytestmark = pytest.mark.filterwarnings("ignore")


class Disk:
    """Holds back the first write until the training has reached a step, and notes what the cluster has recorded then."""

    def __init__(self, *, until=0, fails=False):
        self.until, self.fails = until, fails

    def wait(self):
        programs.note("write", "begins")
        deadline = SystemClock().now() + PATIENCE_S / 2
        while self.until and not Path("released").exists():
            assert SystemClock().now() < deadline
            time.sleep(0.01)
        time.sleep(0.2)  # longer than the steps up to the next save
        programs.note("write", "ends")
        if self.fails:
            raise OSError("no space left on the disk")

    def before_optimizer(self, step):
        if step == self.until and os.environ["RANK"] == "0":
            with BlockingClient() as client:
                programs.note("recorded", [each.step for each in client.rendezvous(client.job().place.job).checkpoints()])
            programs.note("files", sorted(path.name for path in Path().rglob("*.ckpt")))
            Path("released").touch()


def own_loop(*, disk=None, wrap=torch.nn.parallel.DistributedDataParallel, notice=0, crash=0, leave=0, async_save=True):
    disk, write = disk or Disk(), FileSystemWriter.write_data
    FileSystemWriter.write_data = lambda *args: (disk.wait(), write(*args))[1]
    dist.init_process_group("gloo")
    model = wrap(tiny.network())
    optimizer = torch.optim.Adam(model.parameters(), 0.1)
    state = checkpoint.state_of(
        model, optimizer, scheduler=(scheduler := torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9))
    )
    with checkpoint.steps(state, "saved", total=12, every=4, keep=2, async_save=async_save, generators=True) as loop:
        for step in loop:
            optimizer.zero_grad()
            model(tiny.samples()[step * 2 + dist.get_rank()][0]).square().sum().backward()
            disk.before_optimizer(step + 1)
            optimizer.step()
            scheduler.step()
            if step + 1 == notice:
                signal.raise_signal(signal.SIGTERM)
            if step + 1 == crash:
                os._exit(1)
            if step + 1 == leave:
                break
    whole = [each.full_tensor() if hasattr(each, "full_tensor") else each for each in model.parameters()]
    programs.note("weights", torch.cat([each.flatten() for each in whole]).tolist())


@pytest.mark.parametrize("wrap", [torch.nn.parallel.DistributedDataParallel, programs.sharded], ids=["DDP", "FSDP"])
def test_a_checkpoint_has_its_own_step_and_counts_when_it_is_on_disk(endpoints, tmp_path, wrap):
    calm = Job(endpoints, tmp_path / "calm", own_loop, wrap=wrap, async_save=False).run(2)
    job = Job(endpoints, tmp_path / "async", own_loop, wrap=wrap)
    first = job.run(2, disk=Disk(until=7), crash=9)
    assert first.of("recorded") == [[]]
    second = job.run(2)
    assert "resuming after step 4 " in second.output
    assert second.weights == calm.weights
    assert second.of("write") == ["begins", "ends"] * 2
    assert [each.step for each in job.checkpoints()] == [12, 8]
    assert len(list(job.folder.glob("saved/step-*"))) == 2


def dying_in_the_first_write():
    FileSystemWriter.prepare_local_plan = lambda *_: os._exit(1)
    own_loop()


def test_the_manifest_precedes_the_files_so_that_the_next_world_can_delete_them(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, dying_in_the_first_write)
    job.run(1, fails=True)
    (interrupted,) = job.folder.glob("saved/step-*")
    assert manifest.read(str(interrupted)).unfinished


def test_a_planned_stop_and_a_break_wait_for_the_write(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, own_loop)
    assert "stopped after step 5, which is saved" in job.run(2, notice=5).output
    assert [each.step for each in job.checkpoints()] == [5, 4]
    job.run(2, leave=9)
    assert [each.step for each in job.checkpoints()] == [8, 5]


class SlowIO(TorchCheckpointIO):
    def __init__(self, disk):
        super().__init__()
        self.disk = disk

    def save_checkpoint(self, checkpoint, *args, **options):
        if checkpoint["global_step"] == self.disk.until:
            time.sleep(PATIENCE_S)  # the crash in the next step comes first, however slow that step is
        if checkpoint["global_step"] > 2:
            self.disk.wait()
        super().save_checkpoint(checkpoint, *args, **options)


def with_disk(disk):
    return {"plugin": lambda: AsyncCheckpointIO(SlowIO(disk)), "before_optimizer": disk.before_optimizer}


def test_lightning_keeps_its_old_checkpoint_until_the_new_one_is_on_disk(endpoints, tmp_path):
    options = {"adam": True, "epochs": 4, "save_every": 2, "keep": 1}
    calm = Job(endpoints, tmp_path / "calm", "lightning", **options).run(2)
    job = Job(endpoints, tmp_path / "async", "lightning", **options)
    first = job.run(2, crash=7, **with_disk(Disk(until=6)))
    assert (first.of("recorded"), first.of("files")) == ([[2]], [["epoch=0-step=2.ckpt"]])
    second = job.run(2, notice=9, **with_disk(Disk()))
    assert "resuming after step 4 " in second.output
    third = job.run(2, **with_disk(Disk()))
    assert "resuming after step 9 " in third.output
    assert third.weights == calm.weights
    assert job.checkpoints()[0].step == 12


@pytest.mark.parametrize("program", [own_loop, "lightning"], ids=["loop", "lightning"])
def test_an_error_of_the_write_ends_the_training(endpoints, tmp_path, program):
    disk = Disk(fails=True)
    job = Job(endpoints, tmp_path, program, **({"disk": disk} if program is own_loop else with_disk(disk)))
    world = job.run(2, fails=True)
    # torch 2.10 cannot pickle a traceback of Python 3.14, and raises that error instead.
    hides_cause = program is own_loop and torch.__version__ < "2.11"
    assert ("MB of free space" if hides_cause else "no space left on the disk") in world.output
    assert (world.weights, job.checkpoints()) == ([], [])


def counting_in_numpy():
    counts, changed = torch.zeros(1).numpy(), threading.Event()

    class LateIO(TorchCheckpointIO):
        def save_checkpoint(self, checkpoint, *args, **options):
            assert changed.wait(PATIENCE_S)
            programs.note("count", checkpoint["counts"].item())
            super().save_checkpoint(checkpoint, *args, **options)

    def count(step):
        counts[0] = step
        if step == 5:
            changed.set()

    programs.Module.on_save_checkpoint = lambda _, checkpoint: checkpoint.update(counts=counts)
    programs.Script(max_steps=5, plugin=lambda: AsyncCheckpointIO(LateIO()), before_optimizer=count).run("lightning")


def test_lightning_writes_a_copy_of_values_that_are_no_tensors(endpoints, tmp_path):
    assert Job(endpoints, tmp_path, counting_in_numpy).run().of("count") == [4]
