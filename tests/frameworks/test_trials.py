"""Real agents without any restart outlast a size at which their program fails."""

import os
from contextlib import contextmanager
from pathlib import Path

import lightning.pytorch as pl
import pytest
import torch
from torch.utils.data import DataLoader

from raftkv.torch import checkpoint
from raftkv.torch.lightning import attach
from raftkv_chaos.rigs.torchrun import PRELOADED, TORCHRUN, rendezvous_flags
from tests.frameworks import programs, tiny
from tests.frameworks.conftest import CALLER, ROOT
from tests.frameworks.loops import mixing_in_a_plain_for
from tests.frameworks.observing import QUIET, Gathering
from tests.torch.agents import AgentsOfJob, wait_until

pytestmark = pytest.mark.filterwarnings("ignore")
FALLBACK = "no step has succeeded on 3 nodes in 2 rounds"


@contextmanager
def resized_to_three(testbed, folder, nodes, program, *args):
    """Yields the agents, and a function that waits until a later world of some size trains."""
    script = CALLER.format(root=str(ROOT), module=program.__module__, name=program.__name__, args=args, options={})
    (folder / "train.py").write_text(script)
    (folder / "brake").touch()
    rendezvous = testbed.client.rendezvous(folder.name)
    torchrun = [*PRELOADED, *TORCHRUN, "--nnodes=2:4", "--max-restarts=0", "--local-addr=127.0.0.1"]
    torchrun += rendezvous_flags(rendezvous.job, testbed.environment["RAFTKV_ENDPOINTS"])
    conf = f"last_call_timeout={60 if nodes == 4 else 10},ttl=600"

    def trains(size):
        status = rendezvous.look()
        return status.world_size == size and len(first.said(rf"round {status.round} trained \d")) > 2

    def wait_for_steps(size):
        wait_until(lambda: trains(size), first)
        status = rendezvous.look()
        assert (status.restarts, status.spares) == (0, 3 - size)

    with AgentsOfJob(folder, torchrun, [*PRELOADED, "train.py"], testbed.environment, conf) as job:
        first, *_, last = [job.add(name, f"node={name}") for name in "abcd"[:nodes]]
        wait_until(lambda: first.said(r"trained \d") and trains(nodes) and rendezvous.look().stoppable, first)
        if nodes == 4:
            last.process.terminate()
        else:
            job.add("c", "node=c")
        yield job, wait_for_steps


def gathering(framework):
    programs.Network = Gathering
    programs.Script(accumulation=1, global_batch=16, epochs=1000, save_every=100).run(framework)


@pytest.mark.parametrize(
    "framework", ["transformers", *(pytest.param(each, marks=pytest.mark.exhaustive) for each in ("lightning", "loop"))]
)
def test_a_program_that_gathers_its_batches_goes_on_with_two_of_three_nodes(testbed, tmp_path, framework):
    with resized_to_three(testbed, tmp_path, 4, gathering, framework) as (job, wait_for_steps):
        wait_until(lambda: job.said(FALLBACK), job.agents["a"])
        wait_for_steps(2)


def gathering_with_a_short_step(framework):
    """A step has 12 samples, and the last one of an epoch 8. The Trainer fills batches, so only an accumulation leaves it short."""
    programs.Network = Gathering
    batch = 2 if framework == "transformers" else 6
    programs.Script(samples=92, batch=batch, accumulation=6 // batch, global_batch=12, epochs=1000, save_every=100).run(
        framework
    )


@pytest.mark.parametrize(
    "framework", ["lightning", *(pytest.param(each, marks=pytest.mark.exhaustive) for each in ("transformers", "loop"))]
)
def test_a_size_that_fails_only_in_the_short_last_step_is_left(testbed, tmp_path, framework):
    with resized_to_three(testbed, tmp_path, 2, gathering_with_a_short_step, framework) as (job, wait_for_steps):
        wait_until(lambda: job.said(FALLBACK), job.agents["a"])
        wait_for_steps(2)


def failing_after_a_short_step():
    def fail(step):
        if os.environ["WORLD_SIZE"] == "3" and step % 8 == 1 and steps:
            raise ValueError("a bug")
        steps.append(step)

    steps = []
    programs.Script(samples=92, batch=6, accumulation=1, global_batch=12, epochs=1000, before_optimizer=fail).run("loop")


def test_a_failure_after_the_short_last_step_is_an_ordinary_one(testbed, tmp_path):
    with resized_to_three(testbed, tmp_path, 2, failing_after_a_short_step) as (job, _):
        assert job.agents["a"].wait() == 1
        assert job.said("a bug")
        assert not job.said(FALLBACK)


class Dividing(pl.LightningDataModule):
    def setup(self, stage):
        if 16 % self.trainer.world_size:
            raise ValueError("the batch does not divide")

    def train_dataloader(self):
        rows = [{"ids": 0, "inputs": inputs, "labels": labels} for inputs, labels in tiny.samples()]
        return DataLoader(rows, 16 // self.trainer.world_size)


def dividing():
    nodes = int(os.environ["WORLD_SIZE"])
    trainer = pl.Trainer(accelerator="cpu", strategy="ddp", num_nodes=nodes, max_epochs=100, limit_val_batches=0, **QUIET)
    attach(trainer).fit(programs.Module(programs.Script()), Dividing())


def dividing_after_another_training():
    torch.distributed.init_process_group("gloo")
    for _ in checkpoint.steps({"sum": torch.zeros(1)}, "first", total=2, every=2, generators=True):
        pass
    dividing()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", [dividing, dividing_after_another_training])
def test_a_job_whose_setup_refuses_a_larger_size_returns_to_its_size(testbed, tmp_path, program):
    with resized_to_three(testbed, tmp_path, 2, program) as (job, wait_for_steps):
        wait_until(lambda: job.said(f"{FALLBACK}.*the batch does not divide"), job.agents["a"])
        wait_for_steps(2)


def failing_once():
    def fail_once(_step):
        if os.environ["RANK"] == "2" and not Path("failed").exists():
            Path("failed").touch()
            raise OSError("stale file handle")

    programs.Script(epochs=1000, save_every=100, before_optimizer=fail_once).run("loop")


def test_a_job_grows_after_a_passing_error_in_its_first_step(testbed, tmp_path):
    with resized_to_three(testbed, tmp_path, 2, failing_once) as (job, wait_for_steps):
        wait_for_steps(3)
        assert job.said("stale file handle")


def failing_on_the_third_rank():
    def refuse(_step):
        if os.environ["RANK"] == "2":
            raise ValueError("the batch is too small")

    programs.Script(accumulation=1, global_batch=16, epochs=1000, save_every=100, before_optimizer=refuse).run("loop")


def test_a_newcomer_that_alone_fails_on_its_batch_stays_a_spare(testbed, tmp_path):
    with resized_to_three(testbed, tmp_path, 2, failing_on_the_third_rank) as (job, wait_for_steps):
        wait_until(lambda: job.said(FALLBACK), job.agents["c"])
        wait_for_steps(2)


def mixing_without_trials():
    del os.environ["RAFTKV_SIZE_TRIALS"]  # as under an agent or a cluster of 0.4
    mixing_in_a_plain_for()


@pytest.mark.exhaustive
def test_without_trials_the_worker_returns_its_job_to_the_size_that_worked(testbed, tmp_path):
    with resized_to_three(testbed, tmp_path, 2, mixing_without_trials) as (job, wait_for_steps):
        wait_until(lambda: job.said("no step has succeeded on 3 workers"), job.agents["a"])
        wait_for_steps(2)
