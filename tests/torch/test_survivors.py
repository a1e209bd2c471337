"""Survivors that stay or save, under stock torchrun: faults cost no step, and do not change the weights."""

import os
import random
import signal
import time

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.torch.agents import EXAMPLES, Agent, agents, kill_leader
from tests.torch.recipes import recipe, words
from tests.torch.survivor_jobs import PRELOADED, TORCHRUN, Job, preloaded

TWO_BY_TWO = ["--nnodes=2", "--nproc-per-node=2", "--max-restarts=1000"]
KILL_ONCE = """

def kill_once():
    if (os.environ["RANK"], os.environ["RAFTKV_ROUND"]) == ("0", "1"):
        os.kill(os.getpid(), 9)

"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    with preloaded(tmp_path_factory.mktemp("inductor")) as environment:
        yield environment


@pytest.fixture
def job_of(endpoints, environment, tmp_path):
    with BlockingClient(endpoints, timeout=20) as client:
        yield lambda name="job", **options: Job(client, endpoints, environment, tmp_path / name, **options)


class Faults:
    """Each method causes a fault in a world of four, and returns the ranks whose processes may end."""

    def __init__(self, job, cluster, seed):
        self._job, self._cluster, self._random = job, cluster, random.Random(seed)

    def cause(self, name, world):
        time.sleep(self._random.uniform(0, 0.1))
        return getattr(self, name)(*self._random.sample(world, 2))

    def anywhere(self, worker, _other):
        os.kill(worker.pid, signal.SIGKILL)
        return {worker.rank}

    def in_collective(self, worker, _other):
        self._job.order("backward", worker.rank)
        return {worker.rank}

    def in_optimizer(self, worker, _other):
        self._job.order("optimizer", worker.rank)
        return {worker.rank}

    def exception(self, worker, _other):
        self._job.order("backward", worker.rank, "raise")
        return {worker.rank}

    def two_at_once(self, worker, other):
        return self.anywhere(worker, None) | self.anywhere(other, None)

    def with_leader(self, worker, _other):
        self._job.order("backward", worker.rank)
        kill_leader(self._cluster)
        return {worker.rank}

    def while_forming(self, worker, other):
        self._job.order("start", other.rank)
        return self.anywhere(worker, None) | {other.rank}

    def of_new_worker(self, worker, _other):
        """The survivors are in `init_process_group` by then."""
        self._job.order("start", worker.rank, "late kill")
        return self.anywhere(worker, None)

    def of_receiver(self, worker, _other):
        self._job.order("receive", worker.rank)
        return self.anywhere(worker, None)

    def of_sender(self, worker, _other):
        sender = int(worker.rank == 0)
        self._job.order("send", sender)
        return self.anywhere(worker, None) | {sender}

    def of_node(self, worker, _other, number=signal.SIGKILL):
        node = self._job.node_of(worker)
        self._job.start()
        self._job.wait_until(lambda: self._job.rendezvous.status().spares)
        self._job.signal(node, number)
        return {worker.rank, worker.rank ^ 1}

    def notice(self, worker, _other):
        return self.of_node(worker, None, signal.SIGTERM)


OF_ANY_JOB = ["anywhere", "in_collective", "in_optimizer", "exception", "two_at_once", "with_leader", "of_node", "notice"]
STAYING = [*OF_ANY_JOB, "while_forming", "of_new_worker", "of_receiver", "of_sender"]
SHORT = ["with_leader", "of_sender", "of_new_worker", "notice"]


def undisturbed(job_of, steps):
    with job_of("undisturbed", mode="stay", options=TWO_BY_TWO, steps=steps) as job:
        job.start(2)
        return job.finish()


@pytest.mark.timeout(campaign(300, 1800))
@pytest.mark.parametrize(
    ("mode", "seed"), campaign([("stay-outside", 1)], [("stay-outside", 1), ("stay", 2), ("stay-async", 3)])
)
def test_survivors_stay_through_faults_and_end_with_the_weights_of_an_undisturbed_run(job_of, cluster, mode, seed):
    with job_of(mode=mode, options=TWO_BY_TWO) as job:
        job.start(2)
        worlds, faults = [job.world()], Faults(job, cluster, seed)
        for name in campaign(SHORT, random.Random(seed).sample(STAYING * 2, 2 * len(STAYING))):
            hit = faults.cause(name, old := worlds[-1])
            worlds.append(job.world(after=old[0].round))
            assert {each.pid for each in old if each.rank not in hit} <= {each.pid for each in worlds[-1]}, name
        weights, steps = job.finish()
        assert max(job.repeated()) <= 1
        assert job.rendezvous.status().outcome == pb.SUCCEEDED
        assert_nothing_leaks(job.steps())
    assert undisturbed(job_of, steps) == (weights, steps)


def assert_nothing_leaks(steps):
    """Compares each process in each world with a new one. The least of a world counts, because a thread may be about to end."""
    least = {}
    for each in steps:
        if each.step >= each.first + 3:
            now = each.threads, each.files, each.wrappers
            least[each.pid, each.round] = tuple(map(min, now, least.get((each.pid, each.round), now), strict=False))
    threads, files, wrappers = zip(*least.values(), strict=True)
    assert (max(threads) - min(threads) <= 1, max(files) - min(files) <= 2, set(wrappers)) == (True, True, {1}), least


@pytest.mark.exhaustive  # test_saving.py has its short form
@pytest.mark.timeout(1800)
def test_survivors_save_through_faults_and_end_with_the_weights_of_an_undisturbed_run(job_of, cluster):
    with job_of(mode="save", options=TWO_BY_TWO) as job:
        job.start(2)
        world, faults = job.world(), Faults(job, cluster, 4)
        for name in OF_ANY_JOB * 2:
            faults.cause(name, world)
            world = job.world(after=world[0].round)
        weights, steps = job.finish()
        assert max(job.repeated()) <= 1
    assert undisturbed(job_of, steps) == (weights, steps)


def pids(world):
    return [each.pid for each in world]


def test_growth_keeps_the_survivors_and_a_pause_ends_them_in_order(job_of, tmp_path):
    options = ["--nnodes=1:2", "--max-restarts=0", f"--log-dir={tmp_path}/logs", "--tee=3"]
    with job_of(mode="stay", options=options, conf="requeue_exit_code=75") as job:
        job.start()
        (alone,) = job.world()
        job.start()
        grown = job.world(after=alone.round)
        assert (len(grown), alone.pid in pids(grown), job.repeated()) == (2, True, [0])
        job.rendezvous.preempt()
        assert [agent.wait() for agent in job.agents.values()] == [75, 75]
        assert (job.said("closing signal|Traceback"), job.rendezvous.latest().step) == (
            [],
            max(each.step for each in job.steps()),
        )


@pytest.mark.exhaustive
def test_next_world_does_not_wait_for_the_exit_of_a_worker_with_a_notice(job_of):
    with job_of(mode="stay", options=["--nnodes=1:2"], conf="last_call_timeout=600,shutdown_timeout=600") as job:
        job.start(2)
        staying, leaving = job.world()
        job.order("exit", leaving.rank, "hang")
        job.signal(job.node_of(leaving), signal.SIGTERM)
        assert (pids(job.world(after=staying.round)), job.repeated()) == ([staying.pid], [0])
        job.wait_until(lambda: not (job.folder / f"exit-{leaving.rank}").exists())
        os.kill(leaving.pid, signal.SIGKILL)


@pytest.mark.exhaustive
def test_exception_of_the_program_uses_up_the_restarts_of_its_node_only(job_of):
    with job_of(mode="stay", options=["--nnodes=2", "--max-restarts=1"]) as job:
        job.start(2)
        first = job.world()
        job.order("backward", 0, "raise")
        second = job.world(after=first[0].round)
        job.order("backward", 1, "raise")
        third = job.world(after=second[0].round)
        assert (second[1].pid, third[0].pid) == (first[1].pid, second[0].pid)
        job.order("backward", 1, "raise")
        assert [agent.wait() for agent in job.agents.values()] == [1, 1]
        assert job.rendezvous.status().outcome == pb.FAILED


@pytest.mark.exhaustive
def test_survivor_leaves_a_collective_with_a_frozen_node(job_of):
    with job_of(mode="stay", options=["--nnodes=1:2"], conf="last_call_timeout=30,ttl=4") as job:
        job.start(2)
        survivor, frozen = job.world()
        for pid in (frozen.pid, job.agent_pid(frozen)):
            os.kill(pid, signal.SIGSTOP)
        assert pids(job.world(after=survivor.round)) == [survivor.pid]
        assert job.repeated() in ([0], [1])


@pytest.mark.exhaustive
def test_hung_worker_is_replaced_without_waiting_for_it(job_of):
    with job_of(mode="stay", options=TWO_BY_TWO, conf="hang_timeout=5,restart_hung=true,stay_timeout=600") as job:
        job.start(2)
        old = job.world()
        job.order("optimizer", 2, "hang")
        assert set(pids(old)) - set(pids(job.world(after=old[0].round))) == {old[2].pid}
        assert job.repeated() in ([0], [1])


@pytest.mark.exhaustive
def test_without_a_survivor_in_time_the_last_checkpoint_counts(job_of):
    with job_of(mode="stay", options=["--nnodes=1", "--nproc-per-node=2", "--max-restarts=1"], conf="stay_timeout=0.5") as job:
        job.start()
        old = job.world()
        job.wait_until(job.rendezvous.latest)
        job.order("optimizer", 0, "hang")
        job.wait_until(lambda: not (job.folder / "optimizer-0").exists())
        os.kill(old[1].pid, signal.SIGKILL)
        new = job.world(after=old[0].round)
        assert (set(pids(old)) & set(pids(new)), new[0].first % 25, new[0].first > 0) == (set(), 0, True)


@pytest.mark.exhaustive
def test_survivors_repeat_the_last_save_if_a_failure_has_interrupted_it(job_of):
    with job_of(mode="stay", options=TWO_BY_TWO, steps=3) as job:
        job.order("save", 1)
        job.start(2)
        assert (job.finish()[1], job.said(r"after step (\d+) from memory"), job.rendezvous.latest().step) == (3, ["3"], 3)


@pytest.mark.exhaustive
def test_model_that_is_ahead_of_every_state_is_not_taken_for_a_new_one(job_of):
    with job_of(mode="stay-outside", options=TWO_BY_TWO, steps=3) as job:
        for rank, fault in enumerate(["late kill", "barrier", "barrier", "barrier"]):
            job.order("optimizer", rank, fault)
        job.start(2)
        result = job.finish()
        assert len(job.said("step 1 was interrupted after optimizer.step")) == 3
    assert undisturbed(job_of, 3) == result


def test_program_and_command_of_the_guide(endpoints, environment, tmp_path):
    program = recipe("survivors", "has trained step", "").replace("total=600", "total=10")
    (tmp_path / "train.py").write_text(
        program.replace("time.sleep(0.1)", "step == 3 and kill_once()").replace("\n\n\n", KILL_ONCE, 1)
    )
    arguments = words(recipe("survivors", "--rdzv-id stay", endpoints))[1:]
    arguments = [each.partition(",preload=")[0] for each in arguments]  # the tests' own process has done the imports
    arguments[-1:-1] = PRELOADED
    agent = Agent("guide", arguments, folder=tmp_path, environment=environment, launcher=TORCHRUN)
    with agents(agent):
        assert agent.wait() == 0
        assert len(agent.said(r"raftkv: continuing after step [34] from memory: 1 of 2 workers had that state")) == 1


@pytest.mark.exhaustive
def test_example(endpoints, environment, tmp_path):
    arguments = ["--nproc-per-node=2", "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", "--rdzv-id=example-survivors"]
    arguments += [*PRELOADED, str(EXAMPLES / "train_survivors.py"), str(tmp_path), "--steps=3"]
    agent = Agent("example", arguments, folder=tmp_path, environment=environment, launcher=TORCHRUN)
    with agents(agent):
        assert (agent.wait(), (tmp_path / "model.pt").exists()) == (0, True)
