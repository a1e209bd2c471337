"""The table of docs/reference/job-rules.md on a state machine: planned stops, pauses, checkpoints, newcomers, machines, retention."""

import pytest

from raftkv.errors import InvalidArgumentError, TooManyJobsError
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs.retention import MAX_CLOSED_JOBS
from raftkv.server.state.jobs.status import most_active, most_urgent
from tests.server.state.jobs.jobs import JOB, Jobs, settings


def running(low=2, high=2, **more):
    jobs = Jobs(settings(low, high, **more))
    jobs.join_all("a", "b")
    jobs.ring("LAST_CALL")
    return jobs


def answer(jobs, node, **more):
    request = pb.AcknowledgePreemptionRequest(job=JOB, node=node, token=jobs.look().token, step=119, **more)
    jobs.change(acknowledge_preemption=request)


def agree(jobs, *notices):
    for node in notices:
        jobs.change(preempt=pb.PreemptRequest(job=JOB, node=node))
    for node in jobs.world():
        answer(jobs, node)
    return jobs.look().token


def announce(jobs, nodes, step, location="", **more):
    for node in nodes:
        jobs.change(
            announce=pb.AnnounceRequest(job=JOB, node=node, token=jobs.look().token, step=step, location=location, **more)
        )


def latest(jobs):
    job = jobs.rendezvous.jobs[JOB]
    steps = job.checkpoints.steps()
    return (steps[-1], [shard.location for shard in jobs.rendezvous.shards(job, steps[-1])]) if steps else None


def test_a_world_outlasts_a_preempted_node_until_the_others_have_saved():
    jobs = running(max_restarts=1)
    token = agree(jobs, "b")
    announce(jobs, "b", 119)
    jobs.leave("b")
    jobs.join("c")
    announce(jobs, "a", 119)
    assert (jobs.role("a"), jobs.look().reason) == ("SURVIVOR", "stopped after step 119, notice for b")
    jobs.join("a", after=token)
    assert (jobs.world(), jobs.look().restarts, latest(jobs)[0]) == (["a", "c"], 0, 119)


def test_the_last_node_of_a_stop_can_report_after_the_first_has_reported_and_left():
    jobs = running()
    token = agree(jobs, "")
    announce(jobs, "ab", 119)
    jobs.report("a", "SUCCESS")
    jobs.leave("a")
    assert jobs.report("b", "SUCCESS", token).paused


def test_the_checkpoint_that_has_ended_a_stop_can_be_announced_again():
    jobs = running()
    token = agree(jobs, "b")
    announce(jobs, "ab", 119)
    jobs.leave("b")
    assert jobs.change(announce=pb.AnnounceRequest(job=JOB, node="a", token=token, step=119)).role == pb.SURVIVOR


def test_a_stop_waits_for_a_slow_node_no_longer_than_its_timeout():
    jobs = running()
    agree(jobs, "b")
    jobs.leave("b")
    jobs.ring("STOP")
    assert jobs.look().reason.endswith("not all nodes had stopped within 600 s")


@pytest.mark.parametrize("notices", [[""], ["a", "b"], ["a", ""]])
def test_a_job_whose_nodes_all_stop_is_paused_and_resumes_with_any_size(notices):
    jobs = running(gather_timeout_ms=5)
    agree(jobs, *notices)
    announce(jobs, "ab", 119)
    for node in "ab":
        jobs.report(node, "SUCCESS")
    jobs.leave("a")
    jobs.die("b")
    assert (jobs.look().paused, jobs.look().outcome, jobs.rendezvous.timers.running) == (True, pb.UNDECIDED, {})
    jobs.settings = settings(3, 3)
    jobs.join_all("c", "d", "e")
    assert (jobs.world(), latest(jobs)[0], jobs.look().restarts) == (["c", "d", "e"], 119, 0)


@pytest.mark.parametrize(("notices", "world"), [([""], []), (["a", "b"], ["c", "d"])])
def test_spares_replace_preempted_nodes_but_do_not_resume_a_paused_job(notices, world):
    jobs = running()
    jobs.join_all("c", "d")
    agree(jobs, *notices)
    for node in "ab":
        jobs.leave(node)
    assert jobs.world() == world


def test_a_program_that_finishes_during_a_notice_has_succeeded():
    jobs = running()
    agree(jobs, "")
    for node in "ab":
        answer(jobs, node, leaving=True)
    for node in "ab":
        jobs.report(node, "SUCCESS")
    assert jobs.join("c").outcome == pb.SUCCEEDED


def test_a_preempted_node_that_fails_while_saving_does_not_fail_the_job():
    jobs = running()
    agree(jobs, "b")
    assert jobs.report("b", "FATAL").phase == pb.GATHERING


def test_a_checkpoint_by_worker_needs_every_worker():
    jobs = running()
    for _ in range(2):
        announce(jobs, "ab", 5, "second", worker=1, workers=2)
    announce(jobs, "a", 5, "first", workers=2)
    assert latest(jobs) is None
    with pytest.raises(InvalidArgumentError, match="of 2 workers, not 1"):
        announce(jobs, "b", 5, workers=1)
    announce(jobs, "b", 5, "first", workers=2)
    assert latest(jobs) == (5, ["first", "second"] * 2)


def test_the_shards_of_one_rank_are_read_without_the_others():
    jobs = running()
    for worker in range(2):
        announce(jobs, "ab", 100, worker=worker, workers=2)
    shards = jobs.rendezvous.shards(jobs.rendezvous.jobs[JOB], 100, 1)
    assert [(shard.node, shard.worker) for shard in shards] == [("b", 0), ("b", 1)]


@pytest.mark.parametrize("step", [50, 200, 300])
def test_a_checkpoint_of_a_later_world_takes_over_when_it_is_complete(step):
    jobs = running(keep_checkpoints=3)
    for earlier in (100, 200, 300):
        announce(jobs, "ab", earlier, "old")
    jobs.join_all("a", "b", after=jobs.look().token)
    announce(jobs, "a", step, "new")
    assert latest(jobs) == (300, ["old", "old"])
    announce(jobs, "b", step, "new")
    announce(jobs, "ab", step, "again")
    assert latest(jobs) == (step, ["new", "new"])
    jobs.change(discard=pb.DiscardRequest(job=JOB, step=step))
    assert latest(jobs)[1] == ["old", "old"]


def test_a_rejection_names_the_setting_and_both_values():
    jobs = running()
    jobs.settings = settings(2, 3)
    with pytest.raises(InvalidArgumentError, match="max_nodes is 2, not 3"):
        jobs.join("c")


def test_another_program_is_a_warning_or_with_the_setting_a_rejection():
    jobs, strict = Jobs(), Jobs(settings(same_program=True))
    for each in (jobs, strict):
        each.join("a", program="bert.py")
    assert "runs bert.py, but b runs gpt.py" in jobs.join("b", program="gpt.py").warning
    with pytest.raises(InvalidArgumentError, match="but b runs gpt"):
        strict.join("b", program="gpt.py")


def started(jobs):
    measured = pb.JobGoodput(job=JOB, goodput=pb.Goodput(started_token=jobs.look().token))
    jobs.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, goodputs=[measured]))


def grow(jobs, node, **more):
    jobs.join(node, **more)
    jobs.join_all("a", "b", after=jobs.look().token)
    return jobs.look().token


@pytest.mark.parametrize("fatal", [False, True])
def test_a_newcomer_that_never_made_a_step_leaves_alone(fatal):
    jobs = running(2, 3, max_rounds_without_progress=1)
    started(jobs)
    token = grow(jobs, "c")
    jobs.report("c", "FATAL") if fatal else jobs.join("c", after=token, failure="no such file")
    jobs.join_all("a", "b", after=token)
    assert (jobs.world(), jobs.look().restarts, jobs.role("c")) == (["a", "b"], 0, "EXCLUDED")


def test_a_newcomer_that_has_made_a_step_is_a_node_like_any_other():
    jobs = running(2, 3)
    grow(jobs, "c")
    started(jobs)
    assert jobs.report("c", "FATAL").outcome == pb.FAILED


def test_failures_under_new_names_count_for_the_machine_whose_other_nodes_stay():
    jobs, host = Jobs(settings(2, 3, max_node_failures=2)), {"machine": "gpu7.example", "temporary_name": True}
    for node in "ab":
        jobs.join(node, **host)
    jobs.ring("LAST_CALL")
    for name in ("first", "second"):
        token = grow(jobs, name, **host)
        jobs.report(name, "FAILURE", failed_at_ms=1)
        jobs.leave(name)
        for node in "ab":
            jobs.join(node, after=token, **host)
    assert (jobs.join("third", **host).role, jobs.world()) == (pb.EXCLUDED, ["a", "b"])
    assert "no node or machine named gpu8" in jobs.change(exclude=pb.ExcludeRequest(job=JOB, node="gpu8")).warning
    assert not jobs.change(exclude=pb.ExcludeRequest(job=JOB, node="gpu7")).warning
    assert not jobs.rendezvous.jobs[JOB].nodes.members


def begin(jobs, name):
    request = jobs.join_request("x")
    request.job = name
    jobs.change(join=request)


def test_checkpoints_outlast_jobs_that_have_none():
    jobs = running()
    announce(jobs, "ab", 5)
    jobs.change(close=pb.CloseRequest(job=JOB))
    for number in range(MAX_CLOSED_JOBS + 2):
        begin(jobs, f"other{number}")
        jobs.change(close=pb.CloseRequest(job=f"other{number}"))
    while surplus := jobs.rendezvous.surplus():
        jobs.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, timers=[timer._asdict() for timer in surplus]))
    assert (len(jobs.rendezvous.jobs), latest(jobs)[0]) == (MAX_CLOSED_JOBS + 1, 5)


def test_the_eviction_of_a_job_is_reported_with_its_checkpoints():
    jobs, dropped = running(), []
    jobs.rendezvous.on_dropped = lambda job, reason: dropped.append((job.name, job.checkpoints.steps(), reason))
    jobs.set_rules(max_jobs=1)
    announce(jobs, "ab", 5)
    jobs.change(close=pb.CloseRequest(job=JOB))
    jobs.die("a", "b")
    begin(jobs, "new")
    assert dropped == [(JOB, [5], "a new job exceeds --max-jobs")]


def test_at_the_limit_abandoned_jobs_make_room_but_not_one_that_can_be_resumed():
    jobs = running()
    jobs.set_rules(max_jobs=2)
    announce(jobs, "ab", 5)
    begin(jobs, "abandoned")
    jobs.die("a", "b", "x")
    begin(jobs, "new")
    assert sorted(jobs.rendezvous.jobs) == [JOB, "new"]
    with pytest.raises(TooManyJobsError):
        begin(jobs, "newer")
    jobs.change(close=pb.CloseRequest(job=JOB))
    begin(jobs, "newer")


def test_abandoned_jobs_do_not_push_a_running_one_out_of_the_metrics():
    jobs = running()
    for number in range(100):
        begin(jobs, f"abandoned{number}")
    jobs.die("x")
    assert most_active(jobs.rendezvous.jobs.values())[0].name == JOB


def test_short_jobs_evict_no_failed_one(monkeypatch):
    monkeypatch.setattr("raftkv.server.state.jobs.retention.MAX_CLOSED_JOBS", 2)
    jobs = Jobs()
    for names, outcome in (("edc", pb.FAILED), ("z", pb.CANCELED), ("yx", pb.SUCCEEDED)):
        for name in names:
            begin(jobs, name)
            jobs.change(close=pb.CloseRequest(job=name, outcome=outcome))
    jobs = jobs.restarted()
    while surplus := jobs.rendezvous.surplus():
        jobs.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, timers=[timer._asdict() for timer in surplus]))
    assert set(jobs.rendezvous.jobs) == set("cdxy")


def test_live_stall_is_listed_above_a_later_failure():
    jobs = running()
    jobs.hang("a")
    begin(jobs, "failed")
    jobs.change(close=pb.CloseRequest(job="failed", outcome=pb.FAILED))
    assert [each.name for each in most_urgent(jobs.rendezvous.jobs.values(), 10)] == [JOB, "failed"]
