"""Several runs under one name, the order of a world of new nodes, and failures of all nodes."""

import itertools

import pytest

from raftkv.errors import InvalidArgumentError, JobInUseError
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs.runs import MAX_SCRIPTS
from tests.server.state.jobs.jobs import JOB, Jobs, settings

OWN_ARGUMENTS = {"a": "7 train lr1 shard0", "b": "7 train lr1 shard1"}


def running(*, saved=False):
    jobs = Jobs(settings(2, 2))
    for node, command in OWN_ARGUMENTS.items():
        jobs.join(node, command=command)
    for node in "ab" if saved else "":
        jobs.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=jobs.look().token, step=5, location="/5"))
    return jobs


def succeeded(jobs):
    for node in jobs.world():
        jobs.report(node, "SUCCESS")
    return jobs


def left(jobs):
    jobs.leave("a")
    jobs.leave("b")
    return jobs.restarted()


@pytest.mark.parametrize(
    ("node", "command", "phase"),
    [
        ("a", "7 train lr1 shard0", pb.CLOSED),
        ("a", "7 train lr1 shard1", pb.CLOSED),
        ("late", "7 train lr1 shard2", pb.CLOSED),
        ("earlier version", "", pb.CLOSED),
        ("a", "7 train lr1 shard2", pb.GATHERING),
        ("c", "7 train lr2 shard0", pb.GATHERING),
        ("c", "7 train lr1 shard0 more", pb.GATHERING),
        ("c", "7 evaluate lr1 shard0", pb.GATHERING),
        ("c", "8 train lr1 shard0", pb.GATHERING),
    ],
)
def test_only_a_node_of_the_same_run_sees_its_success(node, command, phase):
    assert left(succeeded(running())).join(node, command=command).phase == phase


def test_next_run_waits_until_the_nodes_of_the_last_one_have_left():
    with pytest.raises(JobInUseError):
        succeeded(running()).join("c", command="7 evaluate")


def test_another_run_deletes_no_checkpoints():
    jobs = left(succeeded(running(saved=True)))
    before = jobs.keys()
    with pytest.raises(InvalidArgumentError, match="an id of its own"):
        jobs.join("a", command="7 evaluate")
    assert jobs.keys() == before
    jobs.change(reopen=pb.ReopenRequest(job=JOB, succeeded=True))
    assert jobs.join("a", command="7 evaluate").step == 5


def test_another_script_resumes_only_if_it_requests_that():
    jobs = left(running(saved=True))
    with pytest.raises(InvalidArgumentError, match="reopen=true"):
        jobs.join("a", command="7 evaluate")
    assert jobs.join("a", command="7 evaluate", reopen=True).role == pb.READY


def test_spares_with_another_script_resume_only_if_they_request_that():
    jobs = running(saved=True)
    for node in "cd":
        jobs.join(node, command="8 evaluate")
    jobs = left(jobs)
    with pytest.raises(InvalidArgumentError, match="reopen=true"):
        jobs.join("c", command="8 evaluate", keep_paused=True)
    for node in "cd":
        jobs.join(node, command="8 evaluate", keep_paused=True, reopen=True)
    assert jobs.world() == ["c", "d"]


@pytest.mark.parametrize("as_spares", [False, True])
@pytest.mark.parametrize(("command", "warned"), [("8 train lr1 shard0", False), ("8 train lr2 shard0", True)])
def test_next_allocation_resumes(command, warned, as_spares):
    jobs = running(saved=True) if as_spares else left(running(saved=True))
    for node in "cd":
        jobs.join(node, command=command)
    if as_spares:
        jobs = left(jobs)
    assert (jobs.world(), jobs.look().step, "another command" in jobs.look().warning) == (["c", "d"], 5, warned)


@pytest.mark.parametrize(("command", "warned"), [("7 train lr2", False), ("", False), ("8 train lr2", True)])
def test_world_of_several_jobs_of_the_scheduler_gets_a_warning(command, warned):
    jobs = Jobs(settings(2, 2))
    jobs.join("a", command="7 train lr1")
    assert ("scheduler_job" in jobs.join("b", command=command).warning) == warned


@pytest.mark.parametrize(("command", "other"), [("7 train lr1 shard2", False), ("7 train lr2 shard0", True)])
def test_spare_learns_whether_the_success_is_that_of_its_run(command, other):
    jobs = running()
    jobs.join("spare", command=command)
    assert succeeded(jobs).look("spare").other_run == other


def test_run_that_was_abandoned_does_not_share_the_success_of_the_next():
    jobs = left(running())
    for node in "ab":
        jobs.join(node, command="7 evaluate")
    assert left(succeeded(jobs)).join("a", command=OWN_ARGUMENTS["a"]).phase == pb.GATHERING


@pytest.mark.parametrize(("outcome", "phase"), [(pb.FAILED, pb.GATHERING), (pb.CANCELED, pb.CLOSED)])
def test_another_run_replaces_a_failed_job_but_not_a_canceled_one(outcome, phase):
    jobs = running()
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=outcome))
    assert left(jobs).join("a", command="8 train lr1 shard0").phase == phase


@pytest.mark.parametrize(("program", "phase"), [("train", pb.CLOSED), ("evaluate", pb.FORMED)])
def test_job_of_earlier_agents_is_compared_by_its_program(program, phase):
    jobs = Jobs(settings(1, 1))
    jobs.join("a", program="train")
    assert left(succeeded(jobs)).join("a", program=program, command=f"7 {program}").phase == phase


@pytest.mark.parametrize(("command", "order"), [("7 train", [1, 9, 10]), ("", [10, 1, 9])])
def test_world_of_new_nodes_is_ordered_by_name_only_if_they_are_agents(command, order):
    jobs = Jobs(settings(3, 3))
    for prefix in "nm":
        for number in (10, 1, 9):
            jobs.join(f"{prefix}{number}", command=command)
        assert jobs.world() == [f"{prefix}{number}" for number in order]
        jobs.die(*jobs.world())


def fail_round(jobs, first):
    token, world = jobs.look().token, jobs.world()
    for node in world:
        jobs.join(node, after=token, failure="no storage", failed_at_ms=1 + (node != first))


@pytest.mark.parametrize("cool_down_ms", [0, 9])
def test_exclusions_end_when_the_last_node_fails_too(cool_down_ms):
    jobs = Jobs(settings(1, 3, max_node_failures=2, cool_down_ms=cool_down_ms))
    jobs.join_all(*"abc")
    for node in "aabb":
        fail_round(jobs, node)
    assert (jobs.world(), jobs.role("a"), jobs.look("a").cooling_down) == (["c"], "EXCLUDED", bool(cool_down_ms))
    fail_round(jobs, "c")
    assert jobs.join_all("a", "b").waiting == 2


def test_failures_that_rotate_among_all_nodes_exclude_none():
    jobs = Jobs(settings(1, 3, max_node_failures=2))
    jobs.join_all(*"abc")
    for node in itertools.islice(itertools.cycle("abc"), 20):
        fail_round(jobs, node)
        assert len(jobs.world()) == 3


def test_exclusion_by_an_operator_is_no_cool_down():
    jobs = Jobs(settings(cool_down_ms=9))
    jobs.join("a")
    assert not jobs.change(exclude=pb.ExcludeRequest(job=JOB, node="a")).cooling_down


def ended_attempt(outcome, *, second="7 train"):
    jobs = Jobs(settings(1, 2))
    for node, command in (("a", "7 train"), ("b", second)):
        jobs.join(node, command=command, attempt={"requeues": 1, "step": 2, "nodes": 2})
    for node in "ab":
        jobs.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=jobs.look().token, step=5, location="/5"))
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=outcome))
    return jobs


@pytest.mark.parametrize("outcome", [pb.SUCCEEDED, pb.FAILED, pb.CANCELED])
@pytest.mark.parametrize(
    ("attempt", "is_later"),
    [
        ({"requeues": 2}, True),
        ({"requeues": 1, "step": 3, "nodes": 2, "began_after_end": True}, True),
        ({"requeues": 1, "step": 3, "nodes": 1, "began_after_end": True}, False),
        ({"requeues": 1, "step": 3, "nodes": 2}, False),
        ({"requeues": 1, "step": 2, "nodes": 2, "began_after_end": True}, False),
        ({"requeues": 0, "step": 3, "nodes": 2, "began_after_end": True}, False),
        (None, False),
    ],
)
def test_only_a_later_attempt_reopens_the_job_and_it_keeps_the_checkpoints(outcome, attempt, is_later):
    jobs = left(ended_attempt(outcome))
    status = jobs.join("c", command="7 train", attempt=attempt)
    assert (status.role == pb.READY) == (is_later and outcome != pb.CANCELED)
    assert list(jobs.rendezvous.jobs[JOB].checkpoints.complete) == [5]


def test_later_attempt_waits_until_the_nodes_of_the_last_one_have_left():
    with pytest.raises(JobInUseError):
        ended_attempt(pb.SUCCEEDED).join("c", command="7 train", attempt={"requeues": 2})


def test_requeue_of_one_of_several_jobs_that_trained_together_does_not_train_again():
    jobs = left(ended_attempt(pb.SUCCEEDED, second="8 train"))
    assert jobs.join("a", command="7 train", attempt={"requeues": 2, "nodes": 1}).outcome == pb.SUCCEEDED


@pytest.mark.parametrize(("nodes", "is_later"), [(1, False), (2, True)])
def test_requeue_after_another_job_has_finished_alone_trains_only_with_the_largest_size(nodes, is_later):
    jobs = Jobs(settings(1, 2))
    for node, command in (("a", "7 train"), ("b", "8 train")):
        jobs.join(node, command=command, attempt={"nodes": 1})
    token = jobs.look().token
    jobs.change(leave=pb.LeaveRequest(job=JOB, node="b"))
    jobs.join("a", command="7 train", after=token)
    jobs.ring("LAST_CALL")
    assert list(jobs.world()) == ["a"]
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=pb.SUCCEEDED))
    status = left(jobs).join("b", command="8 train", attempt={"requeues": 1, "nodes": nodes})
    assert (status.role == pb.READY) == is_later


def ended(outcome, *, saved=False, **digests):
    jobs = Jobs(settings(2, 2))
    for node in "ab":
        jobs.join(node, command="7 train", attempt={"nodes": 2}, **digests)
    for node in "ab" if saved else "":
        jobs.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=jobs.look().token, step=5, location="/5"))
    if outcome == "fatal":
        jobs.report("a", "FATAL", exit_code=78)
    elif outcome != "running":
        jobs.change(close=pb.CloseRequest(job=JOB, outcome=outcome))
    return jobs if outcome == "running" else left(jobs)


def result_of_join(jobs, command="7 train", **fields):
    before = jobs.keys()
    try:
        status = jobs.join("c", command=command, **fields)
    except InvalidArgumentError:
        assert jobs.keys() == before
        return "rejected"
    if status.phase == pb.CLOSED:
        return "old outcome"
    return "resumes" if jobs.rendezvous.jobs[JOB].rounds.last_token else "replaces"


FIRST = {"submission": "first", "script": "first"}


@pytest.mark.parametrize(
    ("outcome", "saved", "other_submission", "other_script"),
    [
        ("SUCCEEDED", False, "replaces", "rejected"),
        ("SUCCEEDED", True, "rejected", "rejected"),
        ("FAILED", False, "replaces", "replaces"),
        ("FAILED", True, "old outcome", "old outcome"),
        ("fatal", False, "replaces", "replaces"),
        ("fatal", True, "rejected", "rejected"),
        ("CANCELED", False, "old outcome", "old outcome"),
    ],
)
def test_submission_and_script_count_for_the_first_join_after_the_end(outcome, saved, other_submission, other_script):
    def result(**fields):
        return result_of_join(ended(outcome, saved=saved, **FIRST), **(FIRST | fields))

    assert (result(submission="second"), result(script="second")) == (other_submission, other_script)
    assert result(submission="second", script="second") == other_submission
    assert result() == result(submission="", script="") == "old outcome"
    assert result(submission="second", script="second", keep_paused=True) == "old outcome"
    assert result_of_join(ended(outcome, saved=saved), **FIRST) == "old outcome"


@pytest.mark.parametrize("outcome", ["SUCCEEDED", "FAILED", "fatal"])
def test_later_attempt_resumes_whatever_its_script(outcome):
    jobs = ended(outcome, **FIRST)
    assert (result_of_join(jobs, script="second", attempt={"requeues": 1}), jobs.look().exit_code) == ("resumes", 0)


def test_other_submission_resumes_an_open_job_and_shares_its_success():
    jobs = left(ended("running", saved=True, **FIRST))
    for node in "cd":
        assert not jobs.join(node, command="7 train", submission="second", script="second").warning
    jobs = left(succeeded(jobs))
    for node in "cd":
        jobs.leave(node)
    assert [result_of_join(jobs, submission=each) for each in ("first", "second", "third")] == [
        *2 * ["old outcome"],
        "rejected",
    ]
    assert [result_of_join(jobs, script=each) for each in ("first", "second")] == ["rejected", "old outcome"]


@pytest.mark.parametrize(("edited", "results"), [("a", ["old outcome", "old outcome"]), ("ab", ["rejected", "old outcome"])])
def test_text_with_which_the_workers_start_replaces_that_of_the_join(edited, results):
    jobs = ended("running", **FIRST)
    for node in 2 * edited:
        jobs.report(node, "SCRIPT", script="second")
        jobs = jobs.restarted()
    jobs = left(succeeded(jobs))
    assert [result_of_join(jobs, script=each) for each in ("first", "second")] == results


def test_text_is_compared_only_with_those_of_its_program():
    jobs = Jobs(settings(2, 2))
    jobs.join("a", command="7 train", script="first")
    jobs.join("b", command="7 read")
    assert result_of_join(left(succeeded(jobs)), "7 read", script="second") == "old outcome"


@pytest.mark.parametrize(("script", "result"), [("shard1 second", "rejected"), ("shard2 second", "old outcome")])
def test_text_behind_an_interpreter_is_compared_only_with_those_of_its_file(script, result):
    assert result_of_join(ended("SUCCEEDED", script="shard1 first"), script=script) == result


def test_texts_are_not_compared_if_each_node_has_its_own():
    jobs = Jobs(settings(MAX_SCRIPTS + 1, MAX_SCRIPTS + 1))
    for number in range(MAX_SCRIPTS + 1):
        jobs.join(f"n{number}", command="7 train", script=str(number))
    jobs.report("n0", "SCRIPT", script="edited")
    assert result_of_join(succeeded(jobs), script="1") == "old outcome"


@pytest.mark.parametrize("earlier", [None, "FAILURE", "FATAL"])
def test_first_fatal_exit_code_fails_the_job_and_is_its_reason(earlier):
    jobs = ended("running")
    token = jobs.look().token
    if earlier:
        jobs.report("b", earlier, reason="lost its peer", failed_at_ms=1)
    for node, code in (("a", 78), ("b", 2), ("b", 0)):
        jobs.change(report=pb.ReportRequest(job=JOB, node=node, token=token, kind="FATAL", exit_code=code))
    status = jobs.restarted().look()
    assert (status.outcome, status.exit_code, status.reason) == (pb.FAILED, 78, "a failed")


@pytest.mark.parametrize("fields", [{"exit_code": 256}, {"script": 65 * "x"}])
def test_invalid_code_or_digest_is_rejected(fields):
    with pytest.raises(InvalidArgumentError, match="at most"):
        ended("running").report("a", "FATAL", **fields)


def cool_downs_until_return(jobs, node):
    count = 0
    while jobs.role(node) == "EXCLUDED":
        jobs.ring("COOL_DOWN", subject=node)
        count += 1
    jobs.join(node)
    if node not in jobs.world():
        jobs.join_all(*jobs.world(), after=jobs.look().token)
    return count


@pytest.mark.parametrize(("min_nodes", "waits"), [(1, [1, 4, 16, 64, 64]), (2, [1, 1, 1])])
def test_each_failed_return_makes_the_wait_longer_unless_the_job_lacks_nodes(min_nodes, waits):
    jobs = Jobs(settings(min_nodes, 2, max_node_failures=1, cool_down_ms=9))
    jobs.join_all(*"ab")
    for step, wait in enumerate(waits, start=1):
        fail_round(jobs, "b")
        if jobs.world():
            jobs.report("a", "PROGRESS", step=step)
        jobs = jobs.restarted()
        assert cool_downs_until_return(jobs, "b") == wait


@pytest.mark.parametrize(("step", "minutes", "wait"), [(1, 0, 1), (0, 60, 1), (0, 59, 4)])
def test_return_that_works_resets_the_wait(step, minutes, wait):
    jobs = Jobs(settings(1, 2, max_node_failures=1, cool_down_ms=9))
    jobs.join_all(*"ab")
    fail_round(jobs, "b")
    cool_downs_until_return(jobs, "b")
    token = jobs.look().token
    jobs.report("b", "FAILURE", step=step, failed_at_ms=2**41 + 60_000 * minutes)
    jobs.join_all(*"ab", after=token)
    assert cool_downs_until_return(jobs, "b") == wait


def test_several_failed_nodes_return_early_to_a_job_that_lacks_them_once_until_it_progresses():
    jobs = Jobs(settings(2, 3, max_node_failures=1, cool_down_ms=600_000))
    jobs.join_all(*"abc")
    jobs.change(exclude=pb.ExcludeRequest(job=JOB, node="x", cool_down_ms=600_000))
    for step, wait_ms in ((0, 5000), (0, 600_000), (1, 5000)):
        jobs.report("c", "PROGRESS", step=step)
        fail_round(jobs, "a")
        fail_round(jobs, "b")
        jobs = jobs.restarted()
        waits = {timer.subject: ms for timer, ms in jobs.rendezvous.timers.running.items()}
        assert waits == {"a": wait_ms, "b": wait_ms, "x": 600_000}
        assert [cool_downs_until_return(jobs, node) for node in "ab"] == [1, 1]


def closed(outcome):
    jobs = running(saved=True)
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=outcome))
    return left(jobs)


@pytest.mark.parametrize("outcome", [pb.SUCCEEDED, pb.FAILED])
@pytest.mark.parametrize("scheduler_job", "78")
def test_rerun_reopens_a_job_with_its_checkpoints(outcome, scheduler_job):
    jobs = closed(outcome)
    for node in "cd":
        status = jobs.join(node, command=f"{scheduler_job} train lr1 shard0", rerun=True)
    assert (status.phase, status.round, status.step) == (pb.FORMED, 2, 5)


def test_rerun_reopens_no_canceled_job_and_none_for_another_command_or_a_later_join():
    assert closed(pb.CANCELED).join("a", command=OWN_ARGUMENTS["a"], rerun=True).phase == pb.CLOSED
    assert closed(pb.FAILED).join("a", command=OWN_ARGUMENTS["a"], rerun=True, keep_paused=True).phase == pb.CLOSED
    assert closed(pb.FAILED).join("a", command="7 train lr2 shard0", rerun=True).phase == pb.CLOSED
    with pytest.raises(InvalidArgumentError, match="another command"):
        closed(pb.SUCCEEDED).join("a", command="7 train lr2 shard0", rerun=True)
