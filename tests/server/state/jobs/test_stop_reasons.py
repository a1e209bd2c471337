"""The reason of a planned stop claims only what is known: that its step has run, and that it is saved."""

from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import JOB, Jobs, settings


def stopping_after_51(*, saved):
    jobs = Jobs(settings(1, 1))
    about = {"job": JOB, "node": "a", "token": jobs.join("a").token}
    jobs.change(preempt=pb.PreemptRequest(job=JOB, reason="SIGTERM"))
    jobs.change(acknowledge_preemption=pb.AcknowledgePreemptionRequest(**about, step=51))
    for step in saved:
        jobs.change(announce=pb.AnnounceRequest(**about, step=step))
    return jobs


def test_a_stop_with_its_checkpoint_names_its_step():
    assert stopping_after_51(saved=[40, 51]).leave("a").reason == "paused after step 51: SIGTERM"


def test_a_node_that_is_killed_before_its_step_has_run_does_not_name_that_step():
    reason = stopping_after_51(saved=[40]).leave("a").reason
    assert reason == "paused: SIGTERM; the stop has no checkpoint, and the latest one is of step 40"


def test_a_stop_whose_workers_have_exited_without_a_checkpoint_says_so():
    reason = stopping_after_51(saved=[]).report("a", "SUCCESS").reason
    assert reason == "paused after step 51: SIGTERM; the stop has no checkpoint"
