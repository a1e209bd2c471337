"""Launchers and their workers against a real node: notices, pauses, growing, spares, hangs, signals."""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager
from itertools import count
from subprocess import PIPE

import pytest

from raftkv._runtime.clock import unix_time
from raftkv.client import Client, Place
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.settings import SETTINGS, job_settings, requeue_exit_code
from raftkv.errors import ConfigError, JobClosedError, PreemptedError, RendezvousTimeoutError
from raftkv.pb import rendezvous as pb
from tests.client.jobs.pairs import eventually, pair
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("agents")) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
async def job(endpoint, request):
    async with Client(endpoint, timeout=20) as client:
        yield client.rendezvous(request.node.name)


class Run:
    """Launchers of one job, whose program saves only when it is stopped."""

    def __init__(self, job, tasks, low, high, **options):
        self.job, self.tasks = job, tasks
        self.settings = job_settings(low, high, {"last_call_timeout": "20" if low == high else "0.3", **options})
        self.steps = {}
        self.finishing = False

    def start(self, name):
        return self.tasks.create_task(self._launch(name))

    async def _launch(self, name):
        async with self.job.participant(name, self.settings) as node:
            agent = NodeAgent(node)
            while True:
                try:
                    await agent.next_round(timeout=20)
                except PreemptedError as error:
                    return "paused" if error.paused else "left"
                program = self.tasks.create_task(self._train(node.worker()))
                while not program.done() and not agent.must_restart():
                    await asyncio.wait([program], timeout=0.01)
                if not program.cancel() and await agent.finish():
                    return "finished"

    async def _train(self, worker):
        latest = await worker.latest()
        step = 0 if latest is None else latest.step
        async with worker.preemption(()) as notice:
            while not self.finishing:
                step += 1
                self.steps.setdefault(worker.place.node, []).append(step)
                if await notice.stop_at(step):
                    await worker.announce(step, "/ckpt")
                    return
                await asyncio.sleep(0.01)

    async def works(self, size, after=0):
        async def found():
            status = await self.job.status()
            return status.stoppable and status.world_size == size and status.round > after

        await eventually(found)


@pytest.mark.slow
async def test_no_step_is_lost_through_growing_a_notice_and_a_pause(job):
    async with asyncio.TaskGroup() as tasks:
        run = Run(job, tasks, 1, 2, grow_interval="200ms")
        a = run.start("a")
        await run.works(1)
        b = run.start("b")
        await run.works(2)
        await job.preempt(node="b")
        assert await b == "left"
        await run.works(1)
        await job.preempt()
        assert await a == "paused"
        a = run.start("a")
        await run.works(1)
        run.finishing = True
        assert await a == "finished"
    assert run.steps["a"] == list(range(1, len(run.steps["a"]) + 1))
    status = await job.status()
    assert (status.outcome, status.restarts) == (pb.SUCCEEDED, 0)
    assert [ended.reason.split()[0] for ended in (await job.history()).rounds] == ["stopped", "stopped", "paused", "all"]


@pytest.mark.parametrize("between", [False, True])
async def test_a_notice_for_the_second_loop_of_a_program_pauses_it(job, between):
    async with job.participant("a", job_settings(1, 1, {})) as node:
        await node.next_round()
        steps = count()
        async with node.worker().preemption(()) as notice:
            assert not await notice.stop_at(5)
        if between:
            await job.preempt()
        async with node.worker().preemption(()) as notice:
            await job.preempt()
            await eventually(lambda: notice.stop_at(next(steps)))
        await node.succeed()
        assert node.status.paused


@pytest.mark.slow
async def test_a_spare_waits_without_a_limit_until_its_world_ends(endpoint):
    async with pair(endpoint, "spare") as (client, a, b), asyncio.TaskGroup() as tasks:
        c = client.rendezvous("spare").participant("c", a.status.settings)
        async with c:

            async def wait():
                with pytest.raises(RendezvousTimeoutError):
                    await NodeAgent(c).next_round(timeout=1)

            waiting = tasks.create_task(wait())
            await asyncio.wait([waiting], timeout=1.3)
            assert (waiting.done(), c.status.role) == (False, pb.SPARE)
            await b.leave()
            assert (await client.rendezvous("spare").history()).missing == ["a", "b"]
            await waiting


async def test_a_job_whose_workers_have_exited_too_early_can_be_reopened(job):
    async with job.participant("a", job_settings(1, 1, {})) as node:
        await node.next_round()
        await node.announce(7, "/7")
        assert await NodeAgent(node).finish()
    assert (await job.reopen()).outcome == pb.SUCCEEDED
    assert (await job.reopen(succeeded=True)).paused
    async with job.participant("a", job_settings(1, 1, {})) as node:
        assert ((await node.next_round()).number, (await job.latest()).step) == (2, 7)


async def test_a_worker_limits_the_sizes_in_numbers_of_workers(job, endpoint):
    async with Client(endpoint) as client, job.participant("a", job_settings(1, 4, {"last_call_timeout": 0})) as node:
        worker = client.job(Place(job.job, "a", (await node.next_round()).token, workers=2))
        await worker.limit_sizes([2, 5, 6])
        await worker.flush()
        assert (await job.status()).sizes == [1, 3]


async def test_latest_returns_all_shards_or_those_of_one_rank(endpoint):
    async with pair(endpoint, "shards") as (_, a, b):
        for step in (1, 2):
            for node in (a, b):
                await node.announce(step, f"/{step}/{node.node}")
            found = [await a.worker().latest(rank=rank) for rank in (None, 0, 1, 2)]
            locations = [[shard.location for shard in each.shards] for each in found]
            assert locations == [[f"/{step}/a", f"/{step}/b"], [f"/{step}/a"], [f"/{step}/b"], []]


@pytest.mark.parametrize("end", ["succeed", "fail", "leave"])
async def test_a_node_has_finished_only_if_its_job_succeeds(endpoint, end):
    async with pair(endpoint, f"ends-{end}") as (_, a, b), asyncio.TaskGroup() as tasks:
        finishing = tasks.create_task(NodeAgent(a).finish())
        await a.until(lambda status: status.role == pb.DONE)
        await getattr(b, end)()
        assert await finishing == (end == "succeed")


async def test_a_success_that_arrives_together_with_the_timeout_counts(endpoint, monkeypatch):
    async with pair(endpoint, "together") as (_, a, b):
        until = a.until

        async def in_the_turn_of_the_timeout(condition):
            await b.succeed()
            await until(condition)
            raise TimeoutError

        monkeypatch.setattr(a, "until", in_the_turn_of_the_timeout)
        assert await NodeAgent(a).finish(60)


@pytest.mark.parametrize("reports_last", [False, True])
async def test_a_stopped_node_that_misses_the_end_of_its_round_has_not_finished(endpoint, monkeypatch, reports_last):
    async with pair(endpoint, f"suspended-{reports_last}") as (client, a, b):
        await a.preempt()
        await asyncio.gather(a.acknowledge_preemption(1), b.acknowledge_preemption(1))
        if reports_last:
            await b.succeed()
        until = a.until

        async def after_a_suspension(condition):
            if not reports_last:
                await b.succeed()
            await client.rendezvous(a.job).close(outcome=pb.FAILED)
            await until(lambda status: status.phase == pb.CLOSED)
            return await until(condition)

        monkeypatch.setattr(a, "until", after_a_suspension)
        assert not await NodeAgent(a).finish()


async def test_the_first_failure_is_the_reason_whatever_the_clocks(endpoint, monkeypatch):
    async with pair(endpoint, "clocks") as (_, a, b):
        now = unix_time()
        await a.fail("a consequence", fatal=True, failed_at=now + 10)
        monkeypatch.setattr("raftkv.client.jobs.participant.unix_time", lambda: unix_time() + 30)
        await b.fail("the cause", fatal=True, failed_at=now + 30)
        assert b.status.reason == "b failed: the cause"


@pytest.mark.slow
async def test_restarts_for_hangs_end_at_the_limit(job):
    async with job.participant("a", job_settings(1, 1, {"startup_timeout": "1ms", "restart_hung": "yes"})) as node:
        agent = NodeAgent(node)
        for _ in range(2):
            await agent.next_round(max_hangs=1)
            await node.round_over()
        with pytest.raises(JobClosedError, match="more than 1 restarts for hangs: all workers did not start up in"):
            await agent.next_round(max_hangs=1)


@pytest.mark.slow
async def test_without_a_limit_of_the_launcher_the_limit_of_the_job_ends_restarts_for_hangs(job):
    settings = job_settings(1, 1, {"startup_timeout": "1ms", "restart_hung": "yes", "max_restarts": 1})
    async with job.participant("a", settings) as node:
        agent = NodeAgent(node)
        for restarts in range(2):
            assert (await agent.next_round(max_hangs=0)).restarts == restarts
            await node.until(lambda status: not status.token)
        with pytest.raises(JobClosedError, match="more than 1 restarts: all workers did not start up in"):
            await agent.next_round(max_hangs=0)


@pytest.mark.parametrize("limit", ["hang_timeout", "hang_factor"])
async def test_a_limit_that_watches_no_worker_is_logged(job, caplog, monkeypatch, limit):
    monkeypatch.setattr("raftkv.client.jobs.agent.EXPLAIN_S", 0.0)
    async with job.participant("a", job_settings(1, 1, {limit: "0.001" if limit == "hang_timeout" else "5"})) as node:
        agent = NodeAgent(node)
        await agent.next_round()
        await poll_until_logged(agent, caplog, "no worker reports its steps")


@pytest.mark.slow
async def test_a_hang_that_ends_no_round_is_logged(job, caplog):
    async with job.participant("a", job_settings(1, 1, {"hang_timeout": "1ms"})) as node:
        agent = NodeAgent(node)
        await agent.next_round()
        async with node.worker().steps() as steps:
            steps.done(7)
            await poll_until_logged(agent, caplog, "hang at step 7")
            assert not agent.must_restart()
    assert caplog.text.count("restart_hung") == 1


async def poll_until_logged(agent, caplog, text):
    async with asyncio.timeout(20):
        while text not in caplog.text:
            assert not agent.must_restart()
            await asyncio.sleep(0.01)


@pytest.mark.slow
async def test_a_worker_that_has_left_its_loop_does_not_hang(job):
    async with job.participant("a", job_settings(1, 1, {"hang_timeout": "1ms"})) as node:
        await node.next_round()
        async with node.worker().steps() as steps:
            steps.done(1)
            await node.until(lambda status: status.HasField("hang"))
        assert (await job.steps()).hung == 0


WORKER = """
import ctypes, os, signal, sys
from raftkv.client import BlockingClient
from raftkv.errors import InheritedError

def stuck_in_c():
    mutex = ctypes.create_string_buffer(64)
    for _ in range(2):
        ctypes.CDLL(None).pthread_mutex_lock(mutex)

job = BlockingClient(sys.argv[1]).job()
with job.steps() as steps, job.preemption() as notice:
    steps.done(60)
    if not (child := os.fork()):
        try:
            notice.stop_at(60)
        except InheritedError:
            signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), job.place.round, flush=True)
    stuck_in_c()
"""


@asynccontextmanager
async def stuck_worker(endpoint, node):
    environment = os.environ | node.worker().place.environment()
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", WORKER, endpoint, env=environment, stdout=PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@pytest.mark.slow
async def test_a_worker_that_hangs_in_c_leaves_its_stack_and_ends_by_sigterm(job, endpoint, caplog):
    async with job.participant("a", job_settings(1, 1, {"hang_timeout": "3", "restart_hung": "1"})) as node:
        await node.next_round()
        async with stuck_worker(endpoint, node) as process:
            assert await process.stdout.readline() == b"-15 1\n", "a forked child has its own signals"
            assert "did not move on from step 60" in await node.round_over()
            process.terminate()
            assert await process.wait() == 128 + signal.SIGTERM
        await NodeAgent(node).next_round()
    assert "rank 0 on a:" in caplog.text
    assert "in stuck_in_c" in caplog.text


def test_every_setting_is_an_option_of_launchers():
    settings = job_settings(1, 1, dict.fromkeys(SETTINGS, "1") | {"rank_order": "natural", "hang_factor": "2.5"})
    assert {field.name for field, _ in settings.ListFields()} == set(pb.JobSettings.DESCRIPTOR.fields_by_name)
    assert (settings.hang_factor, settings.hang_factor_thousandths) == (3, 2500)
    assert job_settings(1, 1, {"save_timeout": " 2m ", "rank_order": "Natural"}).save_timeout_ms == 120_000
    assert (requeue_exit_code({}), requeue_exit_code({"requeue_exit_code": 3})) == (75, 3)


@pytest.mark.parametrize("text", ["-1", "soon", "nan", "9" * 30])
@pytest.mark.parametrize("name", ["cool_down", "max_restarts", "rank_order", "restart_hung"])
def test_an_invalid_option_is_named(name, text):
    with pytest.raises(ConfigError, match=f"{name.upper()}={text}: write"):
        job_settings(1, 1, {name: text}, str.upper)


async def test_node_that_has_finished_logs_what_it_waits_for(endpoint, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.client.jobs.agent.EXPLAIN_S", 0.0)
    async with pair(endpoint, "uneven") as (_, a, _b):
        await NodeAgent(a).finish(timeout=0.01)
    assert "raftkv job show uneven" in caplog.text


async def test_a_node_stops_its_workers_if_a_later_world_has_finished_the_job(job):
    settings = job_settings(1, 1, {})
    async with job.participant("a", settings) as dropped, job.participant("b", settings) as spare:
        late, last = NodeAgent(dropped), NodeAgent(spare)
        await late.next_round()
        await job.exclude("a")
        await last.next_round()
        assert await last.finish()
        await dropped.until(lambda status: status.outcome == pb.SUCCEEDED)
        assert (late.must_restart(), last.must_restart()) == (True, False)
        with pytest.raises(JobClosedError):
            await late.next_round()
