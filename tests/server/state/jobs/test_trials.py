"""A size at which the training has finished no step is a trial."""

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import Evidence
from raftkv.server.replica.leader.job_progress import EXIT_S, JobProgress
from raftkv.training.round_end.compat import EVIDENCE_STEP_MS, ROUND_START_MS
from tests.server.state.jobs.jobs import JOB, Jobs, settings


def world_of(nodes, trained, whole_batch=(), *, low=1, **options):
    jobs = Jobs(settings(low, 6, **{"max_rounds_without_progress": 1} | options))
    jobs.join_all(*nodes)
    jobs.ring("LAST_CALL")
    jobs.report("a", "TRAINING", trained_sizes=trained, sizes=whole_batch)
    return jobs.restarted()


def grow(jobs, newcomers=""):
    for node in newcomers:
        jobs.join(node)
    assert jobs.look().waiting
    jobs.join_all(*jobs.world(), after=jobs.look().token)
    return jobs


def grown(**options):
    return grow(world_of("ab", [2], **options), "c")


def fail(jobs, failing="abcdef", evidence=Evidence.ERROR, absent="", *, in_training=False, error="odd batch"):
    token = jobs.look().token
    if in_training:
        jobs.report("a", "TRAINING", trained_sizes=[2])
    failure = {"failure": "odd batch", "error": error, "failed_at_ms": ROUND_START_MS + evidence * EVIDENCE_STEP_MS}
    for node in sorted(jobs.world(), key=lambda node: node not in failing):
        if node not in absent:
            jobs.join(node, after=token, **(failure if node in failing else {}))
    return jobs.look().world_size


def timers_in_minutes(jobs):
    return [each // 60_000 for each in jobs.rendezvous.timers.running.values()]


@pytest.mark.parametrize(
    ("failing", "evidence"), [("abc", Evidence.ERROR), ("a", Evidence.ERROR), ("bc", Evidence.ERROR), ("c", Evidence.ABORT)]
)
def test_after_two_failures_the_job_returns_to_the_size_that_worked(failing, evidence):
    jobs = grown()
    assert jobs.look().trial
    assert [fail(jobs, failing, evidence), fail(jobs, failing, evidence)] == [3, 2]
    status = jobs.restarted().look("c")
    assert (status.role, status.restarts, status.trial) == (pb.SPARE, 0, False)
    assert "goes on with 2 and tries 3 again after 5 minutes" in status.warning
    assert status.warning.endswith("odd batch")


@pytest.mark.parametrize(
    ("trained", "whole_batch", "fallback"),
    [([2], [1, 2, 4], 2), ([4, 2], [], 4), ([6], [1, 2, 3, 6], 3), ([1, 6], [1, 2, 3, 6], 3), ([], [1, 2, 4], 4)],
)
def test_a_size_with_whole_batches_replaces_one_that_is_gone(trained, whole_batch, fallback):
    jobs = world_of("abcde", trained, whole_batch)
    assert [fail(jobs), fail(jobs)] == [5, fallback]


@pytest.mark.parametrize(
    ("trained", "whole_batch", "low"),
    [([], [], 1), ([3, 2], [1, 2], 1), ([4], [1, 2, 4], 3), ([], [1, 3], 1)],
    ids=["no reports", "has trained", "no fallback", "the program's own first world"],
)
def test_other_worlds_are_no_trials(trained, whole_batch, low):
    jobs = world_of("abc", trained, whole_batch, low=low)
    assert not jobs.look().trial
    fail(jobs)
    assert jobs.look().outcome == pb.FAILED


def test_a_program_that_fails_at_each_size_fails_its_job():
    jobs = world_of("abc", [4], [1, 2, 4])
    assert [fail(jobs) for _ in range(5)] == [3, 2, 2, 1, 0]
    assert (jobs.look().outcome, timers_in_minutes(jobs)) == (pb.FAILED, [])


def test_retries_come_at_growing_intervals_and_end_without_failing_the_job():
    jobs, intervals = grown(), []
    fail(jobs)
    for _ in range(6):
        assert fail(jobs) == 2
        jobs = jobs.restarted()
        intervals += timers_in_minutes(jobs)
        jobs.ring("RETRY_SIZE", subject="3")
        assert not grow(jobs).look().warning
    assert intervals == [5, 20, 80, 320, 1280, 5120]
    assert (fail(jobs), timers_in_minutes(jobs), jobs.look().restarts) == (2, [], 0)
    assert "does not try 3 again" in jobs.look().warning


def test_a_step_ends_the_trial_after_a_passing_error_of_the_newcomer():
    jobs = grown()
    assert fail(jobs, "c") == 3
    assert not jobs.report("a", "TRAINING", trained_sizes=[2, 3]).trial


def test_a_further_node_gets_a_trial_of_its_own():
    jobs = grown()
    assert [fail(jobs), fail(jobs)] == [3, 2]
    grow(jobs, "d")
    assert [fail(jobs), fail(jobs)] == [4, 2]


def test_after_growth_an_earlier_node_is_excluded_only_if_it_fails_at_the_size_that_worked():
    jobs = grown(max_node_failures=2, max_rounds_without_progress=0)
    assert [fail(jobs, "a"), fail(jobs, "a")] == [3, 2]
    assert jobs.world() == ["a", "b"]
    assert [fail(jobs, "a"), fail(jobs, "a")] == [2, 2]
    assert jobs.role("a") == "EXCLUDED"


@pytest.mark.parametrize(
    ("failing", "whole_batch", "sizes"), [("ef", [2, 6], [6, 5, 5, 4]), ("ef", [2, 4], [6, 2]), ("aef", [2, 6], [6, 2])]
)
def test_an_error_of_several_newcomers_counts_for_them_only_if_they_had_the_programs_own_batches(failing, whole_batch, sizes):
    jobs = grow(world_of("ab", [2], whole_batch), "cdef")
    assert [fail(jobs, failing, in_training=True) for _ in sizes] == sizes


def test_newcomers_that_fail_alike_before_the_training_do_not_keep_the_others_out():
    jobs = grow(world_of("ab", [2], [2, 4]), "cdef")
    assert [fail(jobs, "ef") for _ in range(4)] == [6, 5, 5, 4]
    assert jobs.world() == list("abcd")


@pytest.mark.parametrize("limit", [0, 1])
def test_a_newcomer_that_may_have_got_the_odd_batch_stays_a_spare(limit):
    jobs = grow(world_of("ab", [2], [2, 4], max_node_failures=limit), "c")
    assert [fail(jobs, "c", in_training=True) for _ in range(2)] == [3, 2]
    assert jobs.restarted().role("c") == "SPARE"
    assert grow(jobs, "d").world() == list("abcd")


@pytest.mark.parametrize(("whole_batch", "newcomers"), [([2, 3], "c"), ([2, 4], "cde")])
def test_a_newcomer_that_fails_in_the_training_is_excluded_if_it_had_whole_batches_or_keeps_others_out(whole_batch, newcomers):
    jobs = grow(world_of("ab", [2], whole_batch), newcomers)
    for _ in range(2):
        fail(jobs, "c", in_training=True)
    assert (jobs.role("c"), jobs.look().world_size) == ("EXCLUDED", 1 + len(newcomers))


def test_a_newcomer_that_is_killed_in_the_training_is_excluded():
    jobs = grown()
    assert [fail(jobs, "c", in_training=True, error="") for _ in range(2)] == [3, 2]
    assert jobs.role("c") == "EXCLUDED"


@pytest.mark.parametrize("order", ["abc", "cab"])
@pytest.mark.parametrize(("error", "role"), [("", "EXCLUDED"), ("odd batch", "SPARE")])
def test_what_the_peers_were_handling_does_not_change_the_verdict(order, error, role):
    jobs = grown()
    handling = {"error": "GeneratorExit", "failed_at_ms": ROUND_START_MS + Evidence.OTHER_HANDLER * EVIDENCE_STEP_MS}
    failures = {"a": handling, "b": handling, "c": {"error": error, "failed_at_ms": ROUND_START_MS}}
    for _ in range(2):
        token = jobs.report("a", "TRAINING", trained_sizes=[2]).token
        for node in order:
            jobs.join(node, after=token, failure="failed", **failures[node])
    assert jobs.role("c") == role


@pytest.mark.parametrize(("step", "after_s", "vouches"), [(0, 1.0, False), (0, EXIT_S, True), (5, 0.0, True)])
def test_workers_that_leave_their_loop_without_a_step_vouch_for_a_newcomer_only_if_their_world_lasts(step, after_s, vouches):
    job = grown().rendezvous.jobs[JOB]
    job.progress.goodput.started_token = job.progress.proven_token
    progress = JobProgress(job, 0.0, lambda: 0.0)
    progress.heartbeats.record(pb.HeartbeatRequest(node="a", step=step, section=pb.UNWATCHED, paused=True), 0.0)
    progress.update(after_s)
    assert (progress.goodput.started_token == job.rounds.token) == vouches


def with_a_broken_spare():
    jobs = grow(world_of("ab", [2], [2, 4], low=2), "c")
    assert [fail(jobs, "c", in_training=True) for _ in range(2)] == [3, 2]
    jobs.report("a", "PROGRESS", step=1)
    return jobs


def test_a_spare_that_fails_at_the_next_size_too_is_excluded_and_frees_the_first():
    jobs = grow(with_a_broken_spare(), "d").restarted()
    assert [fail(jobs, "c", in_training=True) for _ in range(2)] == [4, 3]
    assert (jobs.world(), timers_in_minutes(jobs)) == (list("abd"), [1])


def test_a_spare_that_has_never_trained_does_not_fail_the_job_when_it_replaces_a_node():
    jobs = with_a_broken_spare()
    token = jobs.look().token
    jobs.join("d")
    jobs.leave("b")
    jobs.join("a", after=token)
    assert jobs.world() == ["a", "c"]
    assert jobs.report("c", "FATAL").role == pb.EXCLUDED


def test_a_failure_that_stays_with_the_last_rank_does_not_use_up_the_spares():
    jobs = grow(world_of("ab", [2], [2, 4]), "cdefgh")
    assert [fail(jobs, max(jobs.world()), in_training=True) for _ in range(3)] == [6, 6, 2]
    for _ in range(3):
        jobs.ring("RETRY_SIZE", subject="6")
        grow(jobs)
        assert fail(jobs, max(jobs.world()), in_training=True) == 2
    assert jobs.look().spares == 5


def test_a_newcomer_that_aborts_does_not_keep_the_others_out():
    jobs = grow(world_of("ab", [2]), "cdef")
    assert [fail(jobs, "f", Evidence.ABORT) for _ in range(2)] == [6, 5]
    assert jobs.role("f") == "EXCLUDED"


@pytest.mark.parametrize(
    "loss",
    [Jobs.die, lambda jobs, node: jobs.join(node, incarnation="2"), lambda jobs, _: jobs.ring("LAST_CALL")],
    ids=["dead", "restarted", "late"],
)
def test_a_node_that_is_lost_in_a_trial_counts_for_the_limits_of_the_job(loss):
    jobs = world_of("abc", [4], [1, 2, 4])
    fail(jobs, "a", Evidence.LOST_PEER, absent="c")
    loss(jobs, "c")
    assert jobs.restarted().look().outcome == pb.FAILED


@pytest.mark.parametrize(("node", "trial"), [("c", grown), ("b", lambda: world_of("abc", [4], [2, 4], max_node_failures=2))])
def test_failures_that_follow_one_node_exclude_it_and_leave_the_size_allowed(node, trial):
    jobs = trial()
    assert [fail(jobs, node), fail(jobs, node)] == [3, 2]
    assert (jobs.role(node), jobs.join("d").waiting) == ("EXCLUDED", 1)


@pytest.mark.parametrize("loss", [Jobs.die, Jobs.leave, lambda jobs, _: jobs.ring("LAST_CALL")])
def test_a_lost_node_does_not_count_for_the_size(loss):
    jobs = grown(max_rounds_without_progress=0)
    fail(jobs)
    fail(jobs, "a", Evidence.LOST_PEER, absent="c")
    loss(jobs, "c")
    assert (jobs.world(), jobs.join("d").waiting) == (["a", "b"], 1)


def go_back(jobs):
    token, nodes = jobs.look().token, jobs.world()
    jobs.report("a", "FAILURE", reason="going back to step 4", going_back=True)
    for node in nodes:
        jobs.join(node, after=token, failure="exit code 1", error="no outputs")
    return jobs.restarted()


def test_going_back_counts_for_no_limit_once_until_the_job_progresses():
    jobs = world_of("ab", [2], max_node_failures=1)
    for step in (8, 9):
        jobs.report("a", "PROGRESS", step=step)
        jobs.join_all(*"ab", after=jobs.look().token)
        jobs = go_back(jobs)
        assert (jobs.world(), jobs.look().restarts) == (["a", "b"], 0)
    assert go_back(jobs).look().outcome == pb.FAILED


def test_going_back_to_an_earlier_checkpoint_does_not_count_for_the_size():
    jobs = grown(max_rounds_without_progress=0)
    fail(jobs)
    assert go_back(go_back(jobs)).look().world_size == 3


def test_hangs_count_for_the_size():
    jobs = grown(restart_hung=True)
    for _ in range(2):
        token = jobs.look().token
        jobs.hang("a")
        status = jobs.join_all(*"abc", after=token)
    assert (status.world_size, status.hangs, status.restarts) == (2, 0, 0)


def test_a_limit_of_the_workers_outranks_the_fallback():
    jobs = grown()
    assert [fail(jobs), fail(jobs)] == [3, 2]
    token = jobs.look().token
    jobs.report("a", "SIZES", sizes=[3])
    status = jobs.join_all(*"ab", after=token)
    assert (status.world_size, status.trial) == (3, False)


def test_a_removed_job_leaves_no_timer():
    jobs = grown()
    assert [fail(jobs), fail(jobs)] == [3, 2]
    for node in "cba":
        jobs.leave(node)
    jobs.change(remove=pb.RemoveRequest(job=JOB))
    assert timers_in_minutes(jobs) == []
