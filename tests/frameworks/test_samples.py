"""A training trains what it was asked to: through changes of size, in turn with others, and from the checkpoints of its folder.

Unless a test says otherwise, it has two epochs of 48 samples in steps of 8, and saves every 4 steps.
"""

import os
import signal
import threading
from pathlib import Path

import pytest

from raftkv.training import manifest
from tests.campaigns import campaign
from tests.frameworks.worlds import NO_TIME, Job, learning_rates, trained
from tests.torch.agents import CLOCK

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


FRAMEWORKS = ["transformers", "lightning"]
each_program = pytest.mark.parametrize("program", [*FRAMEWORKS, "loop"])
each_framework = pytest.mark.parametrize("program", FRAMEWORKS)
TWICE = dict.fromkeys(range(48), 2)


@pytest.fixture
def job(endpoints, tmp_path, program):
    return lambda folder="job", **options: Job(endpoints, tmp_path / folder, program, **options)


def close_to(weights):
    assert weights
    return pytest.approx(weights, abs=1e-5)


def latest(job):
    return Path(job.checkpoints()[0].shards[0].location)


def truncate(location):
    largest = max(location.glob("*"), key=lambda path: path.stat().st_size) if location.is_dir() else location
    largest.write_bytes(largest.read_bytes()[:100])


# --- changes of size


@pytest.mark.sampled(2)
@each_program
@pytest.mark.parametrize("options", [{}, *campaign([], [{"max_steps": 11, "samples": 51, "drop_last": True}])])
def test_growing_and_shrinking_within_epochs_changes_nothing(job, options):
    undisturbed, elastic = job("undisturbed", **options).run(), job(**options)
    worlds = [elastic.run(1, notice=2), elastic.run(3, notice=7), elastic.run(2, notice=9), elastic.run(1)]
    assert [len(world.of("rate")) for world in worlds[:3]] == [2, 5, 2]
    assert trained(*worlds) == trained(undisturbed)
    assert options or trained(*worlds) == TWICE
    assert learning_rates(*worlds) == learning_rates(undisturbed)
    assert worlds[-1].weights == close_to(undisturbed.weights)


@each_framework
def test_a_sampler_of_the_program_continues_its_epoch(job):
    undisturbed, elastic = (job(folder, data="own sampler", samples=46) for folder in ("undisturbed", "job"))
    assert trained(elastic.run(2, notice=1), elastic.run(1, notice=4), elastic.run(1)) == trained(undisturbed.run(2))


@pytest.mark.parametrize("program", ["lightning"])
def test_a_single_device_without_a_seed_continues_its_epoch(job):
    single = job(strategy="auto")
    assert trained(single.run(notice=2), single.run(notice=9), single.run()) == TWICE


@pytest.mark.sampled(2)
@each_program
def test_workers_beyond_the_global_batch_do_not_change_the_weights(job):
    options = {"batch": 1, "accumulation": 1, "global_batch": 2, "samples": 6}
    elastic = job(**options)
    elastic.run(1, notice=1)
    grown = elastic.run(3)
    assert "placeholder" in grown.output
    assert grown.weights == close_to(job("undisturbed", **options).run().weights)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", ["transformers"])
@pytest.mark.parametrize("batch", [1, 4])
def test_a_loss_that_is_divided_by_the_tokens_of_a_step_is_not_weighted_twice(job, batch):
    options = {"batch": batch, "accumulation": 4 // batch, "samples": 12, "by_items": True}
    elastic = job(**options)
    elastic.run(1, notice=1)
    assert elastic.run(3).weights == close_to(job("undisturbed", **options).run().weights)


@pytest.mark.sampled(2)
@each_program
def test_another_order_and_another_global_batch_are_refused(job, program):
    changed = job()
    changed.run(notice=2)
    assert "cannot resume with global_batch=16" in changed.run(global_batch=16, fails=True).output
    output = changed.run(2, seed=1, fails=True).output
    assert ("cannot resume" if program == "loop" else "the samples that the resume skips are not those") in output


@each_framework
def test_a_stream_continues_or_is_refused(job, program):
    stream = job(data="stream", max_steps=6)
    worlds = [stream.run(1, notice=2), stream.run(1, notice=3)]
    assert "cannot keep the global batch" in stream.run(3, fails=True).output
    if program == "lightning":  # each worker reads a stream of its own
        assert "cannot resume within an epoch on 2 workers instead of 1" in stream.run(2, fails=True).output
    worlds.append(stream.run(1 if program == "lightning" else 2))
    assert trained(*worlds) == dict.fromkeys(range(48), 1)


@each_framework
@pytest.mark.parametrize("split_batches", [False, True])
def test_a_checkpoint_of_an_earlier_version_resumes_at_another_size(job, split_batches):
    elastic = job(accumulation=1, split_batches=split_batches)
    first = elastic.run(2, notice=2)
    location = latest(elastic)
    for path in elastic.folder.rglob(f"*{manifest.NAME}"):
        path.unlink()
    elastic.forget()
    elastic.announce(2, location, workers=2)
    assert trained(first, elastic.run(1)) == TWICE


@pytest.mark.parametrize("program", ["transformers"])
def test_an_older_trainer_resumes_at_its_size_only(job, monkeypatch):
    monkeypatch.setattr("raftkv.torch._adapters.transformers_data.OLDEST", "999.0")
    fixed = job()
    first = fixed.run(2, notice=2)
    assert "this job cannot change its size" in first.output
    assert "resuming on 1 workers instead of 2 needs transformers 999.0" in fixed.run(1, fails=True).output
    assert trained(first, fixed.run(2)) == TWICE


# --- several trainings


@pytest.mark.sampled(2)
@each_program
@pytest.mark.parametrize("folders", [("a", "b", "c"), ("a", "a", "a")], ids=["own folders", "one folder"])
def test_each_of_three_folds_has_its_own_checkpoints(job, folders):
    options = {"folders": folders, "epochs": 1, "save_every": 3}
    folds, undisturbed = job(**options), job("undisturbed", **options).run()
    worlds = [folds.run(notice=8), folds.run(notice=16), folds.run()]
    assert trained(*worlds) == {fold * 100 + index: 1 for fold in range(3) for index in range(48)}
    assert worlds[-1].weights == undisturbed.weights


@pytest.mark.parametrize("program", ["lightning"])
def test_a_tuners_trial_is_no_training(job):
    tuned = job(tune=True)
    assert trained(tuned.run(notice=3), tuned.run()) == TWICE


@pytest.mark.sampled(2)
@each_framework
def test_a_training_that_has_stopped_early_stays_stopped(job):
    stopped = job(early_stop=4)
    first, again = stopped.run(), stopped.run()
    assert (trained(again), again.weights) == ({}, first.weights)


@pytest.mark.sampled(2)
@each_framework
def test_a_new_job_continues_a_training_that_has_stopped_early(job):
    stopped = job(early_stop=4)
    assert trained(stopped.run(), job().run(variables={"RAFTKV_RESUME_FROM": stopped.name})) == TWICE


@pytest.mark.parametrize("program", ["transformers", "loop"])
def test_a_raised_limit_continues_the_training(job):
    phased = job(phases=(4, 8), max_steps=12)
    assert trained(phased.run(notice=6), phased.run()) == TWICE


@pytest.mark.sampled(2)
@each_program
def test_a_call_after_an_error_continues_from_the_latest_checkpoint(job):
    retried = job().run(error=10)
    assert len(retried.of("rate")) == 9 + 4


# --- the folder


@pytest.mark.parametrize("program", ["transformers"])
def test_what_a_callback_changes_in_a_checkpoint_is_no_damage(job):
    edited = job(edits_checkpoints=True)
    assert trained(edited.run(notice=5), edited.run()) == TWICE


@pytest.mark.sampled(2)
@each_program
def test_the_folder_is_enough_without_the_record(job):
    forgotten = job()
    forgotten.run(crash=10)
    forgotten.forget()
    assert len(forgotten.run(2).of("rate")) == 4


@pytest.mark.sampled(2)
@each_program
def test_a_new_name_keeps_the_checkpoints_from_which_another_can_resume(job, program):
    old = job()
    old.run(crash=10)
    saved = {path: path.read_bytes() for path in (old.folder / "saved").rglob("*") if path.is_file()}
    has_own_folder = program == "lightning"  # a new version of its logger
    assert f"checkpoints of job {old.name}" in job().run(fails=not has_own_folder).output
    assert {path: path.read_bytes() for path in saved} == saved
    assert "no checkpoint" in job().run(variables={"RAFTKV_RESUME_FROM": "misspelt"}, fails=True).output
    resumed = job().run(variables={"RAFTKV_RESUME_FROM": old.name})
    assert (len(resumed.of("rate")), resumed.weights) == (4, job("undisturbed").run().weights)


@each_program
def test_all_workers_fall_back_from_a_damaged_checkpoint(job):
    damaged = job(accumulation=1, global_batch=8)
    damaged.run(2, crash=10)
    truncate(location := latest(damaged))
    resumed = damaged.run(2, crash=6)
    assert f"skipping the damaged checkpoint {location}" in resumed.output
    assert (len(resumed.of("rate")), location.exists()) == (2, True)
    truncate(Path(damaged.checkpoints()[-1].shards[0].location))
    assert damaged.run(2, fails=True).output.count("has no intact checkpoint") == 2


@each_program
def test_a_world_that_was_replaced_neither_saves_nor_deletes(job):
    cut_off = job(keep=1, accumulation=1, global_batch=8)
    assert cut_off.run(2, replaced=6, fails=True).output.count("so this one saves no more") >= 2
    assert "resuming after step 4" in cut_off.run().output


# --- stops


@pytest.mark.sampled(2)
@each_program
@pytest.mark.parametrize("options", [{"notice_in_evaluation": 2}, {"notice": 6}], ids=["during", "before"])
def test_a_notice_interrupts_an_evaluation_and_saves(job, program, options):
    evaluating = job(evaluate=True, accumulation=1, global_batch=8)
    stopped = evaluating.run(2, variables=NO_TIME, **options)
    assert len(stopped.of("evaluation batch")) < 6
    assert "stopped after step 6, which is saved" in stopped.output
    assert evaluating.checkpoints()[0].step == 6
    resumed = evaluating.run(1)
    assert resumed.of("evaluated") == ([12] if program == "loop" else [6, 12])
    assert trained(stopped, resumed) == TWICE


@each_framework
def test_the_last_evaluation_is_repeated_too(job):
    evaluating = job(evaluate=True, max_steps=6)
    assert evaluating.run(notice_in_evaluation=2, variables=NO_TIME).weights == []
    resumed = evaluating.run()
    assert (resumed.of("evaluated"), trained(resumed), len(resumed.of("weights"))) == ([6], {}, 1)


@pytest.mark.sampled(2)
@each_program
def test_workers_save_and_stop_together_while_the_cluster_is_away(job, cluster):
    away, pids = job(keep=1, accumulation=1, global_batch=8), [member.process.pid for member in cluster.nodes]

    def return_after_the_stop():
        deadline = CLOCK.now() + 200
        while not ended.wait(0.05) and CLOCK.now() < deadline and not seen:
            seen.extend(line for line in away.log().splitlines() if "which is saved" in line)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)

    seen, ended = [], threading.Event()
    (thread := threading.Thread(target=return_after_the_stop)).start()
    try:
        stopped = away.run(2, pause=(2, pids), notice=9)
    finally:
        ended.set()
        thread.join()
    assert seen == ["raftkv: stopped after step 9, which is saved"]
    assert trained(stopped, away.run(1)) == TWICE
