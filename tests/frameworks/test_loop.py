"""The parts of `raftkv.torch.checkpoint` and the checks of versions, in this process."""

import os
import signal
from dataclasses import replace
from itertools import islice

import pytest
import torch
from torch.utils.data import DataLoader

from raftkv.client import BlockingClient
from raftkv.errors import ConfigError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.torch import checkpoint
from raftkv.torch import lightning as integration
from raftkv.torch._loop.program import this_program
from raftkv.training import manifest

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.fixture
def rendezvous(endpoints, request):
    """This process is the only worker of a job."""
    with BlockingClient(endpoints, timeout=60) as client:
        job = client.rendezvous(request.node.name)
        with job.participant(
            "a", pb.JobSettings(min_nodes=1, max_nodes=1, save_timeout_ms=100, restore_timeout_ms=100)
        ) as node:
            node.next_round(timeout=60)
            os.environ.update(node.worker().place.environment(), RAFTKV_ENDPOINTS=endpoints, WORLD_SIZE="1")
            yield job


def test_a_loop_offers_the_sections_and_a_break_ends_it(rendezvous, tmp_path):
    def wait_until(*, hung):
        next(seen for seen in rendezvous.watch_steps(interval=0.1) if [worker.hung for worker in seen.each] == [hung])

    handler = signal.getsignal(signal.SIGTERM)
    with checkpoint.steps({"weight": torch.zeros(1)}, tmp_path, total=5, every=5, generators=True) as loop:
        assert list(islice(loop, 2)) == [0, 1]
        for section in (loop.saving, loop.restoring):  # only these have a time limit
            with section():
                wait_until(hung=True)
            with loop.paused():
                wait_until(hung=False)
    assert signal.getsignal(signal.SIGTERM) == handler
    for _ in checkpoint.steps({"weight": torch.zeros(1)}, tmp_path, total=5, every=5, generators=True):
        break
    assert signal.getsignal(signal.SIGTERM) == handler


def test_load_finds_the_latest_intact_checkpoint_of_its_folder(rendezvous, tmp_path):
    def loaded(**options):
        state = {"weight": torch.zeros(1)}
        return checkpoint.load(state, generators=True, **options), state["weight"].item()

    assert loaded(folder=tmp_path / "a") == (0, 0)
    for folder, step in [("a", 1), ("a", 2), ("a", 3), ("b", 4)]:
        checkpoint.save({"weight": torch.tensor([float(step)])}, tmp_path / folder, step)
    assert loaded(folder=tmp_path / "a") == (3, 3)
    with pytest.raises(ConfigError, match="needs folder="):
        loaded()
    assert loaded(folder=tmp_path / "c") == (0, 0)
    rendezvous.discard(3)
    next((tmp_path / "a").glob("step-00000002-*/*.distcp")).write_text("")
    assert loaded(folder=tmp_path / "a") == (1, 1)


def test_a_program_that_chooses_its_samples_must_choose_whether_generators_resume(tmp_path):
    state = {"weight": torch.zeros(1)}
    with pytest.raises(ConfigError, match="Pass generators=True"):
        checkpoint.steps(state, tmp_path, total=2, every=1)
    with pytest.raises(ConfigError, match="Pass generators=True"):
        checkpoint.load(state, folder=tmp_path)
    assert not any(tmp_path.iterdir())


def test_the_sampler_takes_a_position_on_any_number_of_workers():
    def rest_of_epoch(position, workers):
        samplers = [
            checkpoint.ElasticSampler(range(22), global_batch=6, batch_size=2, num_replicas=workers, rank=rank)
            for rank in range(workers)
        ]
        for sampler in samplers:
            sampler.seek(position)
            sampler.set_epoch(position.epoch)
            assert len(sampler) == len(list(sampler))
        return [sample for batches in zip(*samplers, strict=True) for batch in batches for sample in batch]

    whole = rest_of_epoch(checkpoint.Position(1, 0), 1)
    assert sorted(whole) == list(range(22))
    assert whole != rest_of_epoch(checkpoint.Position(0, 0), 1)
    assert [rest_of_epoch(checkpoint.Position(1, 12), workers) for workers in (2, 3)] == [whole[12:]] * 2


def test_outside_a_job_a_loop_has_its_batches_and_saves(tmp_path):
    loader = DataLoader(range(6), batch_sampler=checkpoint.ElasticSampler(range(6), global_batch=4, shuffle=False))
    with checkpoint.steps({}, tmp_path, total=3, every=1, loader=loader) as loop, loop.paused():
        seen = [(loop.position, loop.batches[0][0].tolist()) for _ in loop]
    assert seen == [((0, 0), [0, 1, 2, 3]), ((0, 4), [4, 5]), ((1, 0), [0, 1, 2, 3])]
    assert len([*tmp_path.glob("step-*/.metadata")]) == 3


def test_an_older_lightning_is_refused_in_one_line(monkeypatch):
    monkeypatch.setattr(integration.lightning, "__version__", "2.4.0")
    os.environ.update(RAFTKV_JOB="job", RAFTKV_WORLD_TOKEN="1")
    with pytest.raises(ConfigError, match=r"^raftkv needs lightning 2\.5 or later, and this is 2\.4\.0: pip"):
        integration.attach(None)


def test_a_training_after_a_break_is_not_taken_for_the_one_before(rendezvous, tmp_path):
    for fold in "ab":
        for step in checkpoint.steps({"weight": torch.zeros(1)}, tmp_path / fold, total=5, every=2, generators=True):
            if step == 3 or fold == "b":
                break
    this_program().trainings.clear()  # as after a restart, in which the program skips the first fold
    this_program().records.clear()
    assert list(checkpoint.steps({"weight": torch.zeros(1)}, tmp_path / "b", total=2, every=2, generators=True)) == [0, 1]


def test_load_and_save_put_only_checkpoints_into_their_folder(rendezvous, tmp_path):
    state = {"weight": torch.zeros(1)}
    assert checkpoint.load(state, folder=tmp_path, generators=True) == 0
    saved = [checkpoint.save(state, tmp_path, step) for step in (1, 2)]
    assert checkpoint.load(state, folder=tmp_path, generators=True) == 2
    assert sorted(map(str, tmp_path.iterdir())) == saved


def test_save_stops_when_a_later_run_has_saved_in_its_folder(rendezvous, tmp_path):
    def save_as_another_run(step):
        saved = manifest.read(checkpoint.save(state, tmp_path, step))
        replace(saved, writer="another run", writer_started_ms=saved.writer_started_ms + 1).write()

    state = {"weight": torch.zeros(1)}
    checkpoint.save(state, tmp_path, 1)
    save_as_another_run(100)
    with pytest.raises(RoundOverError, match="a later world"):
        checkpoint.save(state, tmp_path, 2)
    assert len(list(tmp_path.glob("step-*"))) == 2
