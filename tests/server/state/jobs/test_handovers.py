"""Which survivor saves, which one the next world continues from, and what is rejected."""

import pytest

from raftkv.errors import RoundOverError
from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import JOB, Jobs, settings


class World(Jobs):
    """The world of a, b and c, which has opted in and has a checkpoint of step 10."""

    def __init__(self, *, workers=1, timeout_ms=5000, stay=False, **more):
        super().__init__(settings(2, 3, **more))
        self.workers, self.token = workers, self.join_all("a", "b", "c").token
        for node in "abc":
            self.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=self.token, step=10))
        self.send("a", "OPT_IN", timeout_ms=timeout_ms, stay=stay)

    def send(self, node, kind, **more):
        fields = {"token": self.token, "workers": self.workers, **more}
        return self.change(hand_over=pb.HandOverRequest(job=JOB, node=node, kind=kind, **fields))

    def offer(self, node, step, worker=0, **more):
        return worker in self.send(node, "OFFER", step=step, worker=worker, **more).handover_answers.offered

    def writer(self):
        writer = self.look().handover.writer
        return (writer.node, writer.worker, writer.step) if writer.node else None

    def latest(self):
        return self.rendezvous.jobs[JOB].checkpoints.steps()[-1]

    def outcome(self):
        return self.rendezvous.history(self.rendezvous.jobs[JOB])[-1].handover

    def next_world(self, *nodes):
        self.token = self.join_all(*nodes, after=self.token).token
        furthest = self.look().handover.furthest
        return (furthest.node, furthest.step) if furthest.node else None


def writing():
    world = World()
    world.die("c")
    world.offer("a", 14)
    world.offer("b", 15)
    return world


def test_the_furthest_survivor_saves_and_its_checkpoint_serves_all_ranks():
    world = writing()
    assert world.writer() == ("b", 0, 15)
    with pytest.raises(RoundOverError):
        world.send("a", "SAVED", step=14)
    world.send("b", "SAVED", step=15, location="/b")
    assert (world.latest(), world.look().step, world.outcome()) == (15, 15, "b saved step 15")
    job = world.rendezvous.jobs[JOB]
    assert [[each.location for each in world.rendezvous.shards(job, 15, rank)] for rank in (None, 0, 2)] == [["/b"]] * 3
    assert world.next_world("a", "b") is None
    assert world.world() == ["a", "b"]
    assert not [key for key in world.keys() if key.startswith(("handover", "offers"))]  # noqa: SIM118 (no dict)
    world.send("b", "SAVED", token=job.checkpoints.complete[15].token, step=15, location="/b")  # a repetition


def test_the_last_call_starts_only_after_the_write():
    world = writing()
    world.join("spare")
    world.join("a", after=world.token)
    assert [timer.kind for timer in world.rendezvous.timers.running] == [pb.JobTimer.HANDOVER]
    world.ring("HANDOVER", subject="b")
    assert world.outcome() == "b did not save step 15 within 5 s"
    world.ring("LAST_CALL")
    assert world.world() == ["a", "spare"]


@pytest.mark.parametrize(
    "event",
    [
        lambda world: world.ring("HANDOVER", subject="b"),
        lambda world: world.die("b"),
        lambda world: world.send("b", "DECLINE"),
        lambda world: world.join("b", after=world.token),
        lambda world: world.rejoin("b", after=world.token),
        lambda world: world.join("b", incarnation="2"),
        lambda world: world.change(close=pb.CloseRequest(job=JOB)),
    ],
    ids=["late", "died", "declined", "joined", "rejoined", "restarted", "closed"],
)
def test_a_writer_that_is_late_or_lost_leaves_the_last_checkpoint(event):
    world = writing()
    event(world)
    assert world.look().handover.phase == pb.HandoverStatus.IDLE
    assert pb.JobTimer.HANDOVER not in [timer.kind for timer in world.rendezvous.timers.running]
    with pytest.raises(RoundOverError):
        world.send("b", "SAVED", step=15)
    assert world.latest() == 10


def test_a_silent_survivor_delays_the_choice_by_a_second_and_a_later_offer_does_not_change_it():
    world = World()
    world.die("c")
    assert list(world.rendezvous.timers.running.values()) == [5000]
    world.offer("a", 14)
    assert (world.writer(), list(world.rendezvous.timers.running.values())) == (None, [1000])
    world.ring("HANDOVER")
    world.offer("b", 15)
    assert world.writer() == ("a", 0, 14)


def test_the_timers_of_offers_and_write_differ_if_one_entry_starts_both():
    world, armed = World(), []
    world.die("b", "c")
    world.rendezvous.timers.observer.armed = lambda timer, _: armed.append(timer)
    world.offer("a", 14)
    assert len(set(armed)) == 2


def test_nothing_is_written_unless_a_survivor_is_ahead_of_the_checkpoint():
    world = World()
    world.die("c")
    assert (world.offer("a", 9), world.offer("b", 10)) == (False, True)
    assert (world.writer(), world.outcome()) == (None, "no survivor had a state to save")


def test_the_suspect_of_a_hang_does_not_count_but_the_other_worker_of_its_node_does():
    world = World(workers=2, restart_hung=True)
    hang = pb.JobHang(job=JOB, token=world.token, hang=pb.Hang(nodes=["b"], workers=6), suspects=[{"rank": 1, "worker": 1}])
    world.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, hangs=[hang]))
    assert list(world.look("b").handover_answers.blamed) == [1]
    assert (world.offer("b", 16, worker=1), world.offer("b", 15)) == (False, True)
    world.ring("HANDOVER")
    assert world.writer() == ("b", 0, 15)


def test_a_node_that_has_reported_its_own_failure_does_not_count():
    world = World()
    world.report("c", "FAILURE")
    assert not world.offer("c", 16)
    world.offer("a", 15)
    world.offer("b", 15)
    assert world.writer() == ("a", 0, 15)


def test_a_node_that_was_cut_off_cannot_offer_when_it_is_back():
    world = World()
    world.die("c")
    world.join("c", after=world.token)
    with pytest.raises(RoundOverError):
        world.offer("c", 99)


def test_a_saved_step_is_progress():
    world = World(max_rounds_without_progress=2)
    for step in (11, 12, 13, 14):
        world.send("a", "OPT_IN", timeout_ms=5000)
        world.report("c", "FAILURE")
        world.offer("a", step)
        world.send("b", "DECLINE")
        world.send("a", "SAVED", step=step)
        world.next_world("a", "b", "c")
    assert (world.phase(), world.look().step) == ("FORMED", 14)


def test_the_next_world_learns_its_furthest_survivor_without_a_wait():
    world = World(timeout_ms=0, stay=True)
    world.offer("a", 14)
    world.die("c")
    world.offer("b", 15)
    assert not world.rendezvous.timers.running
    assert world.next_world("a", "b") == ("b", 15)
    assert (world.look().handover.furthest.rank, world.outcome()) == (1, "b stayed with step 15")


def test_a_state_outlasts_a_world_that_fails_at_once_but_does_not_beat_later_history():
    world = World(timeout_ms=0, stay=True)
    first = world.token
    world.die("c")  # at step 30, cut off
    world.offer("a", 14)
    world.next_world("a", "b")
    second = world.token
    world.join("c")
    assert world.offer("a", 20)
    assert world.next_world("a", "b") == ("a", 20)
    world.report("b", "FAILURE")
    world.offer("c", 30, origin=first)
    world.offer("a", 20, origin=second)
    assert world.next_world("a", "b", "c") == ("a", 20)


def test_the_offer_of_a_node_that_is_not_in_the_next_world_does_not_count():
    world = World(timeout_ms=0, stay=True)
    world.report("c", "FAILURE")
    world.offer("a", 14)
    world.offer("b", 15)
    world.die("b")
    assert world.next_world("a", "c") == ("a", 14)


def test_a_world_that_has_not_opted_in_takes_no_offers():
    jobs = Jobs(settings(2, 2))
    request = pb.HandOverRequest(job=JOB, node="a", token=jobs.join_all("a", "b").token, timeout_ms=5)
    jobs.die("b")
    request.kind = pb.HandOverRequest.OFFER
    with pytest.raises(RoundOverError):
        jobs.change(hand_over=request)
    assert not jobs.look().HasField("handover")


def drop_disconnected(world, *nodes):
    """Does what a leader does for which the connections of these nodes have closed."""
    leases = {world.leases[node] for node in nodes}
    timers = [timer._asdict() for timer in world.rendezvous.disconnected(leases.__contains__)]
    return lambda: world.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, timers=timers))


@pytest.mark.parametrize(
    ("witnesses", "disconnected", "reason"),
    [("a", "c", "c died"), ("ab", "ac", "c died"), ("", "abc", ""), ("a", "", ""), ("a", "a", "")],
)
def test_a_node_without_a_connection_dies_at_once_only_if_a_collective_of_another_has_failed(witnesses, disconnected, reason):
    world = World(stay=True, timeout_ms=0)
    for node in witnesses:
        world.send(node, "COLLECTIVE_FAILED")
    drop_disconnected(world := world.restarted(), *disconnected)()
    assert (world.look().reason, bool(world.look().token)) == (reason, not reason)
    assert all(map(world.log.machine.lessor.exists, world.leases.values()))


def test_a_failed_collective_counts_in_its_own_world_only():
    world = World(stay=True, timeout_ms=0)
    world.send("a", "COLLECTIVE_FAILED")
    late = drop_disconnected(world, "c")
    world.offer("a", 14)
    world.next_world("a", "b", "c")
    drop_disconnected(world, "c")()
    world.send("a", "COLLECTIVE_FAILED")
    late()
    assert (world.look().token, world.world()) == (world.token, ["a", "b", "c"])
