"""Saves and loads of tensors on GPUs."""

import os
import sys
from itertools import pairwise
from pathlib import Path

import pytest
import torch

from raftkv.torch import checkpoint
from tests.frameworks.faults import Fault
from tests.frameworks.programs import note
from tests.frameworks.worlds import Job, Nodes
from tests.gpu.trainings import STEPS, join, lightning, loop, train, trainer

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize(
    ("integration", "options"),
    [
        (loop, {}),
        (loop, {"sharded": True, "async_save": True}),
        (trainer, {}),
        (lightning, {}),
        pytest.param(loop, {"async_save": True}, marks=pytest.mark.exhaustive),
        pytest.param(loop, {"sharded": True}, marks=pytest.mark.exhaustive),
        pytest.param(trainer, {"sharded": True}, marks=pytest.mark.exhaustive),
        pytest.param(lightning, {"sharded": True}, marks=pytest.mark.exhaustive),
    ],
)
def test_a_training_resumes_bit_for_bit(endpoints, tmp_path, integration, options):
    calm = Job(endpoints, tmp_path / "calm", train, integration=integration, **options).run(2)
    job = Job(endpoints, tmp_path / "crashed", train, integration=integration, **options)
    job.run(2, crash=6)
    resumed = job.run(2)
    assert 0 < len(resumed.of("trained")) < STEPS
    assert resumed.weights == calm.weights
    assert "has not restored" not in resumed.output


@pytest.mark.sampled(3)
@pytest.mark.parametrize("integration", [loop, trainer, lightning])
def test_a_plain_step_adds_no_synchronization(simulation, endpoints, tmp_path, integration):
    def counting(*, in_job):
        if not in_job:
            del os.environ["RAFTKV_JOB"]
        train(integration, every=100, on_step=lambda _: note("count", sys.modules["simulated_gpu"].synchronizations()))

    def of_later_steps(*, in_job):
        counts = Job(endpoints, tmp_path / str(in_job), counting, in_job=in_job).run(2).of("count")
        assert len(counts) == STEPS
        return [after - before for before, after in pairwise(counts[1:])]

    assert of_later_steps(in_job=True) == of_later_steps(in_job=False)


def with_placeholders(total):
    join()
    state = {"mean": None, "own": None, "history": [], "pair": None, "grown": torch.empty(0), "host": None}
    for step in checkpoint.steps(state, "saved", total=total, every=1, generators=True):
        ones = torch.ones(2, device="cuda")
        own = ones * int(os.environ["RANK"])
        if step:
            found = state | {"history": state["history"][0], "pair": state["pair"][0]}
            note("on own GPU", [name for name, each in found.items() if each.device == ones.device], everywhere=True)
            assert state["own"].tolist() == own.tolist()
        state.update(mean=ones, own=own, history=[ones + 1], pair=(ones + 2, 1), grown=ones + 3, host=ones.cpu())


def test_only_the_entries_that_were_on_a_gpu_return_to_that_of_the_worker(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_placeholders)
    job.run(2, total=1)
    assert job.run(2, total=2).of("on own GPU") == [["mean", "own", "history", "pair", "grown"]] * 2


def note_contexts():
    note("contexts", [index for index in range(2) if torch._C._cuda_hasPrimaryContext(index)], everywhere=True)


def test_an_async_save_uses_only_the_workers_gpu(endpoints, tmp_path):
    def saving():
        train(loop, async_save=True)
        note_contexts()

    assert sorted(Job(endpoints, tmp_path, saving).run(2).of("contexts")) == [[0], [1]]


def surviving(before_optimizer):
    def audit(event, arguments):
        if event == "os.rename" and "survivor" in str(arguments[1]) and Path(arguments[1]).name == "raftkv.json":
            note_contexts()

    sys.addaudithook(audit)
    train(loop, every=100, survivors_save=True, on_step=before_optimizer)


def test_a_survivor_saves_beside_its_stalled_stream_and_uses_only_its_own_gpu(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, surviving, nodes=2) as job:
        failed = job.world(Fault(4, "forward"))
        assert failed.of("contexts")[-1] == [1]
        assert "resuming after step 3" in job.world().output


def test_a_survivors_save_that_the_watchdog_would_end_names_the_variable(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, train, integration=loop, survivors_save=300)
    assert "Set TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC=82500" in job.run().output
    assert "NCCL's watchdog" not in job.run(variables={"TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC": "82500"}).output


@pytest.mark.exhaustive
@pytest.mark.parametrize("sharded", [True, False])
def test_a_trainer_whose_ranks_have_different_folders_announces_only_whole_checkpoints(endpoints, tmp_path, sharded):
    job = Job(endpoints, tmp_path, train, integration=trainer, sharded=sharded, output="09-00-0{}")
    assert ("is no usable checkpoint" in job.run(2).output) == sharded
    assert bool(job.checkpoints()) != sharded
