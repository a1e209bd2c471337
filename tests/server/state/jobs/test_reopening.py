"""A failed job can go on from its checkpoints."""

import asyncio

import pytest

from raftkv.client import Client
from raftkv.client.jobs.settings import after_close, job_settings
from raftkv.errors import JobClosedError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs import retention
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.server.state.jobs.jobs import JOB, Jobs, settings

ALONE = job_settings(1, 1, {})


def failed(chosen=None, nodes="ab"):
    jobs = Jobs(chosen or settings(2, 2))
    token = jobs.join_all(*nodes).token
    for node in nodes:
        jobs.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=token, step=120, location="/ckpt/120"))
    assert jobs.report("a", "FATAL", reason="exit code -9").outcome == pb.FAILED
    return jobs


def reopen(jobs, **more):
    return jobs.change(reopen=pb.ReopenRequest(job=JOB, **more))


def test_a_reopened_job_is_paused_keeps_its_checkpoints_and_takes_new_settings():
    jobs = failed()
    status = reopen(jobs)
    assert (status.phase, status.paused, status.outcome) == (pb.GATHERING, True, pb.UNDECIDED)
    assert status.reason == "a failed: exit code -9; reopened"
    jobs = jobs.restarted()
    jobs.settings = settings(1, 1)
    status = jobs.join("a", incarnation="2")
    assert (status.role, status.round, status.restarts, status.step) == (pb.MEMBER, 2, 0, 120)
    assert jobs.rendezvous.jobs[JOB].checkpoints.steps() == [120]


def test_limits_count_from_0_after_reopening():
    jobs = Jobs(settings(1, 1, max_restarts=1))
    for _ in range(2):
        for _ in range(2):
            assert jobs.join("a").role == pb.MEMBER
            jobs.die("a")
        assert jobs.look().outcome == pb.FAILED
        reopen(jobs)


def test_a_late_report_of_the_failed_run_does_not_close_the_job_again():
    jobs = failed()
    token = jobs.rendezvous.jobs[JOB].rounds.last_token
    reopen(jobs)
    with pytest.raises(RoundOverError):
        jobs.report("b", "FATAL", token)
    jobs.die("a", "b")
    assert (jobs.look().paused, jobs.look().restarts) == (True, 0)


@pytest.mark.parametrize(
    ("outcome", "only_failed", "reopened"),
    [(pb.FAILED, True, True), (pb.CANCELED, False, True), (pb.CANCELED, True, False), (pb.SUCCEEDED, False, False)],
)
def test_launchers_reopen_only_failed_jobs_and_success_is_final(outcome, only_failed, reopened):
    jobs = Jobs()
    jobs.join("a")
    jobs.change(close=pb.CloseRequest(job=JOB, outcome=outcome))
    assert reopen(jobs, only_failed=only_failed).paused == reopened


def test_reopening_a_running_job_changes_nothing():
    jobs = Jobs(settings(1, 1))
    token = jobs.join("a").token
    status = reopen(jobs)
    assert (status.token, status.warning) == (token, "job job is not closed")


def test_a_reopened_job_is_not_forgotten_like_a_closed_one(monkeypatch):
    monkeypatch.setattr(retention, "MAX_CLOSED_JOBS", 1)
    jobs = Jobs()
    jobs.join("a")
    jobs.change(close=pb.CloseRequest(job=JOB))
    reopen(jobs)
    other = jobs.join_request("b")
    other.job = "other"
    jobs.change(join=other)
    jobs.change(close=pb.CloseRequest(job="other"))
    assert jobs.look().paused
    assert not jobs.rendezvous.surplus()


@pytest.mark.parametrize(("low", "limit", "advised"), [(2, 0, True), (3, 0, False), (2, 5, False)])
def test_a_job_that_one_node_fails_for_all_names_max_node_failures(low, limit, advised):
    jobs = failed(settings(low, 3, max_node_failures=limit), "abc")
    assert ("set max_node_failures" in jobs.look().warning) == advised
    assert not reopen(jobs).warning


def test_a_job_that_exceeds_max_restarts_by_one_node_names_max_node_failures():
    jobs = Jobs(settings(2, 3, max_restarts=1))
    token = jobs.join_all(*"abc").token
    jobs.report("c", "FAILURE", failed_at_ms=1)
    jobs.join_all(*"abc", after=token)
    status = jobs.report("c", "FAILURE", failed_at_ms=1)
    assert status.outcome == pb.FAILED
    assert "set max_node_failures" in status.warning


# --- on a real member


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("reopening")) as cluster:
        yield cluster.endpoints[0]


async def fail_after_a_checkpoint(job, **options):
    async with job.participant("a", ALONE, **options) as node:
        await node.next_round()
        await node.announce(120, "/ckpt/120")
        await node.fail("exit code -9", fatal=True)
        with pytest.raises(JobClosedError) as closed:
            await node.next_round()
    return closed.value


async def test_the_option_reopens_an_earlier_failure_and_not_one_of_its_own_run(endpoint):
    async with Client(endpoint, timeout=20) as client:
        job = client.rendezvous("by-option")
        await fail_after_a_checkpoint(job, reopen=True)
        async with job.participant("b", ALONE, reopen=True) as node:
            assert (await node.next_round()).number == 2
            assert (await node.worker().latest()).step == 120


async def test_the_message_names_the_command_which_reopens_the_job(endpoint):
    async def raftkv(*words):
        done = await asyncio.to_thread(run_raftkv, f"--endpoints={endpoint}", *words)
        return done.returncode, (done.stdout + done.stderr).decode()

    async with Client(endpoint, timeout=20) as client:
        job = client.rendezvous("mnist")
        advice = after_close(await fail_after_a_checkpoint(job), "reopen=true", "--rdzv-id")
        assert "`raftkv job reopen mnist`" in advice
        assert "reopen=true" in advice
        assert "`raftkv job reopen mnist`" in (await raftkv("job", "show", "mnist"))[1]
        assert (await raftkv("job", "reopen", "mnist"))[0] == 0
        async with job.participant("a", ALONE) as node:
            await node.next_round()
            assert (await node.worker().latest()).step == 120
            await node.succeed()
        code, said = await raftkv("job", "reopen", "mnist")
        assert (code, "has succeeded" in said) == (1, True)
