"""Random events of a job, compared with a model that recomputes everything from lists, and with a machine that is loaded from its tables."""

from dataclasses import dataclass, field

from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.server.state.commands import Machine
from tests.server.state.jobs.jobs import JOB, Jobs, settings

NODES = st.sampled_from(["a", "b", "c", "d", "e", "f"])
LOW, MAX_RESTARTS = 2, 6


@dataclass
class Model:
    """A job without leases, keys and timers: only the role of each node."""

    high: int
    multiple: int
    phase: str = "NO_JOB"
    round: int = 1
    formed_round: int = 0
    world: list[str] = field(default_factory=list)
    """By rank, the last."""
    at_work: set[str] = field(default_factory=set)
    """In the world, alive."""
    ready: list[str] = field(default_factory=list)
    awaited: set[str] = field(default_factory=set)
    returned: set[str] = field(default_factory=set)
    done: set[str] = field(default_factory=set)
    restarts: int = 0
    cause: tuple[int, str] | None = None
    """What ended the last world: 0 a death, 1 a report, 2 a worker's failure and on which node; None: no failure."""
    calling: bool = False

    def members(self) -> set[str]:
        return self.at_work | set(self.ready) | self.awaited

    def size_with(self, nodes: int) -> int:
        return max(size for size in range(0, self.high + 1, self.multiple) if size <= nodes)

    def reopen(self) -> None:
        if len(self.done) < max(1, len(self.world)):
            self.phase, self.round, self.restarts, self.cause = "GATHERING", self.formed_round + 1, 0, None
            self.at_work, self.returned, self.done = set(), set(), set()

    def join(self, node: str, *, again: bool, failure: bool = False) -> None:
        """`again`: with the token of the last world; `failure`: because a worker failed."""
        if self.phase == "NO_JOB":
            self.phase = "GATHERING"
        if self.phase == "CLOSED" or node in self.ready:
            return
        if node in self.at_work:
            if not again or node in self.done:
                return
            newcomers = self.size_with(len(self.world) + len(self.ready)) > len(self.world)
            self.open((2, node) if failure and not newcomers else None)
        elif failure and again and self.cause is not None and node in self.awaited:
            self.cause = min(self.cause, (2, node))
        if node in self.awaited:
            self.returned.add(node)
            self.awaited.discard(node)
        if self.phase != "CLOSED":
            self.ready.append(node)
        self.consider()

    def join_together(self, nodes: list[str]) -> None:
        """Awaited nodes join, and only then it is considered whether the round forms."""
        self.ready += nodes
        self.returned |= set(nodes)
        self.awaited -= set(nodes)
        self.consider()

    def go(self, node: str, *, failed: bool) -> None:
        worked = self.phase == "FORMED" and node in self.at_work and node not in self.done
        survived = node in self.awaited | self.returned
        self.at_work.discard(node)
        self.awaited.discard(node)
        self.returned.discard(node)
        self.ready = [other for other in self.ready if other != node]
        if worked:
            self.open((0, "") if failed else None)
        elif survived:
            self.lose(node, failed=failed)
        self.consider()

    def lose(self, node: str, *, failed: bool) -> None:
        """A survivor goes before the next round forms."""
        if failed:
            self.count((0, "") if self.cause is None else None)
            self.cause = (0, "")
        elif self.cause is not None and self.cause[0] == 2 and self.cause[1] != node:
            self.restarts -= 1
            self.cause = None
        elif self.cause == (2, node):
            self.cause = (1, node)

    def count(self, cause: tuple[int, str] | None) -> None:
        self.restarts += cause is not None
        if self.restarts > MAX_RESTARTS:
            self.close()

    def open(self, cause: tuple[int, str] | None) -> None:
        self.count(cause)
        self.cause = cause
        if self.phase == "CLOSED":
            return
        self.phase, self.round = "GATHERING", self.round + 1
        self.awaited = self.at_work - self.done
        self.at_work = set()
        self.returned = set()
        self.consider()

    def close(self) -> None:
        self.phase = "CLOSED"
        self.ready, self.awaited, self.calling = [], set(), False

    def consider(self) -> None:
        if self.phase != "GATHERING":
            return
        enough = len(self.ready) >= LOW
        if enough and not self.awaited and (len(self.ready) >= self.high or self.returned):
            self.form()
        else:
            self.calling = enough

    def form(self) -> None:
        by_rank = [node for node in self.world if node in self.returned]
        chosen = (by_rank + [node for node in self.ready if node not in self.returned])[: self.size_with(len(self.ready))]
        size = len(chosen)
        kept = {node: self.world.index(node) for node in chosen if node in self.world and self.world.index(node) < size}
        moved = [node for node in self.world if node in chosen and node not in kept]
        new = [node for node in self.ready if node in chosen and node not in self.world]
        holes = [rank for rank in range(size) if rank not in kept.values()]
        kept.update(zip([*moved, *new], holes, strict=True))
        self.world = sorted(chosen, key=kept.__getitem__)
        self.at_work, self.done, self.formed_round = set(chosen), set(), self.round
        self.ready = [node for node in self.ready if node not in chosen]
        self.awaited, self.returned, self.phase, self.calling, self.cause = set(), set(), "FORMED", False, None


class Lives(RuleBasedStateMachine):
    @initialize(multiple=st.sampled_from([0, 2]))
    def begin(self, multiple: int) -> None:
        self.model = Model(high=4 if multiple else 3, multiple=multiple or 1)
        self.jobs = Jobs(settings(LOW, self.model.high, max_restarts=MAX_RESTARTS, node_multiple=multiple))

    @rule(close=st.booleans())
    @precondition(lambda self: self.model.phase != "NO_JOB")
    def reopen(self, close: bool) -> None:  # noqa: FBT001 - hypothesis calls it
        if close:
            self.jobs.change(close=pb.CloseRequest(job=JOB, outcome=pb.FAILED))
            self.model.close()
        self.jobs.change(reopen=pb.ReopenRequest(job=JOB))
        if self.model.phase == "CLOSED":
            self.model.reopen()

    @rule(node=NODES, again=st.booleans(), failure=st.sampled_from(["", "exit code 1"]), shared=st.booleans())
    def join(self, node: str, again: bool, failure: str, shared: bool) -> None:  # noqa: FBT001 - hypothesis calls it
        job = self.jobs.rendezvous.jobs.get(JOB)
        token = job.rounds.last_token if again and job is not None else 0
        self.model.join(node, again=token > 0, failure=bool(failure))
        if not shared or self.jobs.rejoin(node, after=token, failure=failure) is None:
            self.jobs.join(node, after=token, failure=failure)

    @rule(data=st.data())
    @precondition(lambda self: self.model.phase == "FORMED" and self.model.at_work)
    def all_come_back(self, data: st.DataObject) -> None:
        token = self.jobs.look().token
        for node in data.draw(st.permutations(sorted(self.model.at_work))):
            self.model.join(node, again=self.jobs.rendezvous.jobs[JOB].rounds.last_token == token)
            self.jobs.join(node, after=token)

    @rule()
    @precondition(lambda self: self.model.phase == "GATHERING" and self.model.awaited)
    def all_awaited_come_back_at_once(self) -> None:
        nodes = sorted(self.model.awaited)
        self.model.join_together(nodes)
        assert self.jobs.rejoin(*nodes, after=self.jobs.rendezvous.jobs[JOB].rounds.last_token) is not None

    @rule(node=NODES, dies=st.booleans())
    def go(self, node: str, dies: bool) -> None:  # noqa: FBT001 - hypothesis calls it
        if self.model.phase == "NO_JOB" or node not in self.jobs.leases:
            return
        if self.model.phase != "CLOSED":
            self.model.go(node, failed=dies)
        if dies:
            self.jobs.die(node)
        else:
            self.jobs.leave(node)

    @rule(node=NODES, kind=st.sampled_from(["SUCCESS", "FAILURE"]))
    def report(self, node: str, kind: str) -> None:
        model = self.model
        if model.phase != "FORMED" or node not in model.at_work - model.done:
            return
        self.jobs.report(node, kind)
        if kind == "FAILURE":
            model.open((1, ""))
            return
        model.done.add(node)
        if len(model.done) == len(model.world):
            model.close()

    @rule()
    @precondition(lambda self: self.model.calling)
    def last_call_is_over(self) -> None:
        self.jobs.ring("LAST_CALL")
        self.model.form()

    @rule()
    def restart(self) -> None:
        """Goes on with a machine that knows what is in its tables, and no more."""
        other = self.jobs.restarted()
        assert other.keys() == self.jobs.keys()
        assert other.rendezvous.timers.running == self.jobs.rendezvous.timers.running
        self.jobs = other

    def teardown(self) -> None:
        """Replicas that never started anew have the same rows, in the same order of changes."""
        if not hasattr(self, "jobs"):  # hypothesis has dropped the example before its first step
            return
        steady = Machine()
        for entry in self.jobs.log.fed:
            steady.apply_entry(entry)
        assert steady.rows() == self.jobs.log.rows()

    @rule(node=NODES, name=st.sampled_from(["x", "y"]))
    def arrive(self, node: str, name: str) -> None:
        if self.model.phase == "FORMED" and node in self.model.world:
            token = self.jobs.look().token
            self.jobs.change(barrier=pb.BarrierRequest(job=JOB, node=node, token=token, name=name))

    @rule(node=NODES, step=st.sampled_from([10, 20]))
    def announce(self, node: str, step: int) -> None:
        if self.model.phase == "FORMED" and node in self.model.world:
            token = self.jobs.look().token
            self.jobs.change(announce=pb.AnnounceRequest(job=JOB, node=node, token=token, step=step))

    @rule(node=NODES)
    def acknowledge(self, node: str) -> None:
        if self.model.phase == "FORMED" and node in self.model.at_work - self.model.done:
            token = self.jobs.look().token
            self.jobs.change(preempt=pb.PreemptRequest(job=JOB))
            request = pb.AcknowledgePreemptionRequest(job=JOB, node=node, token=token, step=5, leaving=True)
            self.jobs.change(acknowledge_preemption=request)

    @invariant()
    def same(self) -> None:
        model, job = self.model, self.jobs.rendezvous.jobs.get(JOB)
        assert self.jobs.phase() == model.phase
        if job is None or model.phase == "CLOSED":
            return
        assert (job.rounds.number, job.progress.restarts, list(job.nodes.ready)) == (model.round, model.restarts, model.ready)
        assert set(job.nodes.awaited) == model.awaited
        assert bool(job.rounds.last_call) == model.calling
        if model.phase == "FORMED":
            assert self.jobs.world() == model.world
            ranks = {node: self.jobs.look(node).rank for node in model.at_work}
            assert all(model.world[rank] == node for node, rank in ranks.items())

    @invariant()
    def kept_as_keys(self) -> None:
        keys = self.jobs.keys()
        job = self.jobs.rendezvous.jobs.get(JOB)
        if job is not None:
            assert {key.split("/")[1] for key in keys if key.startswith("members/")} == set(job.nodes.members)
            assert keys["job"] == job.row()
            assert pb.Phase.Value(keys["job"]["phase"]) == job.rounds.phase


TestLives = Lives.TestCase
TestLives.settings = hypothesis_settings(max_examples=campaign(20, 100), stateful_step_count=40, deadline=None)
