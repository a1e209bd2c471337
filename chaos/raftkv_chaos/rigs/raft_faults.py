"""Single faults and operations on a cluster of Raft cores. Those that are not possible at the moment do nothing."""

import contextlib
import random
from collections.abc import Callable, Sequence

from raftkv.errors import ReadDroppedError, TransferDroppedError
from raftkv.server.raft.messages import ChangeKind
from raftkv_chaos.rigs.raft_cluster import RaftCluster
from raftkv_chaos.rigs.raft_server import Server

NODES = (1, 2, 3, 4, 5)
MAX_MESSAGES = 150
SMALL = {
    "election_ticks": 4,
    "max_append_bytes": 3,
    "max_inflight_messages": 3,
    "max_inflight_bytes": 8,
    "max_uncommitted_bytes": 24,
    "max_committed_bytes": 4,
    "max_cached_entries": 3,
    "max_pending_reads": 6,
}
"""Small limits, so that all of them are reached."""


class Chaos:
    """A cluster of five servers, some of which are the first voters, and the faults that happen to it."""

    def __init__(
        self,
        voters: Sequence[int] = (1, 2, 3),
        server: type[Server] = Server,
        /,
        *,
        learners: Sequence[int] = (),
        seed: int = 0,
        **options: int,
    ) -> None:
        self.cluster = RaftCluster(voters, server, learners=learners, seed=seed, **{**SMALL, **options})
        for node_id in NODES:
            if node_id not in self.cluster.servers:
                self.cluster.boot(node_id)
        self._count = 0

    def _runs(self, node: int) -> bool:
        return self.cluster.servers[node].up

    def leaders(self) -> list[int]:
        """Returns all servers that consider themselves the leader."""
        return [node for node in NODES if self._runs(node) and self.cluster[node].leader == node]

    # --- progress ---------------------------------------------------------------------------------------

    def tick(self, node: int, count: int = 1) -> None:
        if self._runs(node):
            self.cluster.tick(node, count)

    def turn(self, node: int) -> None:
        if self._runs(node) and self.cluster[node].has_ready():
            self.cluster.turn(node)
        while len(self.cluster.network) > MAX_MESSAGES:
            self.drop(0)

    def sync(self, node: int) -> None:
        if self._runs(node):
            self.cluster.sync(node)

    def deliver(self, position: int) -> None:
        network = self.cluster.network
        if network:
            position %= len(network)
            message = network[position]
            del network[position]
            self.cluster.deliver(message)

    def deliver_link(self, source: int, target: int) -> None:
        for message in self.cluster.take(source, target):
            self.cluster.deliver(message)

    def drop(self, position: int) -> None:
        network = self.cluster.network
        if network:
            position %= len(network)
            message = network[position]
            del network[position]
            self.cluster.lose(message)

    def duplicate(self, position: int) -> None:
        network = self.cluster.network
        if network:
            network.append(network[position % len(network)])

    def flow(self, rounds: int) -> None:
        """Runs all servers in order for a while."""
        for _ in range(rounds):
            for node in NODES:
                self.turn(node)
                self.sync(node)
            for _ in range(len(self.cluster.network)):
                self.deliver(0)

    # --- clients and operators ----------------------------------------------------------------------------

    def propose(self, node: int) -> None:
        if self._runs(node):
            self._count += 1
            # A long entry fills a message, so that the next one may arrive much later.
            self.cluster.propose(node, b"%0*d" % (self._count % 3 * 2 + 1, self._count))

    def read(self, node: int) -> None:
        if self._runs(node):
            self._count += 1
            with contextlib.suppress(ReadDroppedError):
                self.cluster.read(node, b"r%d" % self._count)

    def change(self, node: int, kind: ChangeKind, member: int) -> None:
        if self._runs(node):
            self.cluster.change(node, kind, member)

    def transfer(self, node: int, target: int) -> None:
        if self._runs(node):
            with contextlib.suppress(TransferDroppedError):
                self.cluster[node].transfer_leadership(target)

    def campaign(self, node: int) -> None:
        if self._runs(node):
            self.cluster[node].campaign()

    def compact(self, node: int) -> None:
        if self._runs(node) and self.cluster.servers[node].in_flight is None:
            self.cluster.compact(node)

    def flush(self, node: int) -> None:
        if self._runs(node):
            self.cluster.servers[node].flush()

    # --- faults -------------------------------------------------------------------------------------------

    def crash(self, node: int, *, synced: bool) -> None:
        if self._runs(node):
            self.cluster.crash(node, synced=synced)

    def restart(self, node: int) -> None:
        if not self._runs(node):
            self.cluster.restart(node)

    def peer_disconnected(self, node: int, other: int) -> None:
        if self._runs(node):
            self.cluster[node].peer_disconnected(other)

    def unreachable(self, node: int, other: int) -> None:
        if self._runs(node):
            self.cluster[node].report_unreachable(other)

    def cut(self, group: Sequence[int]) -> None:
        self.cluster.cut(group, [node for node in NODES if node not in group])

    def heal(self) -> None:
        self.cluster.heal()

    def revolt(self, group: Sequence[int]) -> None:
        """Disconnects a group, which then tries to elect its first node."""
        self.cut(group)
        for node in group:
            if self._runs(node):
                self.peer_disconnected(node, self.cluster[node].leader)
        self.campaign(group[0])
        for _ in range(6):
            for node in group:
                self.turn(node)
                self.sync(node)
            for source in group:
                for target in group:
                    self.deliver_link(source, target)

    # --- recovery -------------------------------------------------------------------------------------

    def recover(self) -> None:
        """Ends all faults. Within a bounded time there must be a leader, and a proposal must be applied on all servers
        (liveness).
        """
        self.heal()
        for node in NODES:
            self.restart(node)
        cluster = self.cluster
        cluster.pass_time(12 * SMALL["election_ticks"])
        leader = cluster.leader()
        assert leader is not None, "no leader after the end of all faults"
        assert cluster.propose(leader, b"end"), "the leader rejects a proposal"
        cluster.pass_time(2 * SMALL["election_ticks"])
        members = cluster[leader].membership
        for node in members.voters + members.learners:
            assert cluster.servers[node].applied == cluster[leader].commit, (
                f"node {node} does not catch up after the end of all faults"
            )
        assert cluster[leader].commit == cluster[leader].status().last_index


def walk(chaos: Chaos, rng: random.Random, steps: int) -> None:
    """Runs random operations and faults. Each run has its own weights, so some kinds are frequent and others do not occur."""
    step_kinds = _random_steps(chaos, rng)
    names = list(step_kinds)
    weights = [weight * rng.choice([0, 1, 1, 3]) if weight < 50 else weight for weight, _ in step_kinds.values()]
    for name in rng.choices(names, weights, k=steps):
        step_kinds[name][1]()


def _random_steps(chaos: Chaos, rng: random.Random) -> dict[str, tuple[int, Callable[[], None]]]:
    """Returns all operations and faults by name, each with its weight."""
    return {**_progress_steps(chaos, rng), **_request_steps(chaos, rng), **_fault_steps(chaos, rng)}


def _progress_steps(chaos: Chaos, rng: random.Random) -> dict[str, tuple[int, Callable[[], None]]]:
    def node() -> int:
        return rng.choice(NODES)

    def anywhere() -> int:
        return rng.randrange(MAX_MESSAGES)

    return {
        "tick": (30, lambda: chaos.tick(node())),
        "turn": (80, lambda: chaos.turn(node())),
        "sync": (60, lambda: chaos.sync(node())),
        "deliver in order": (60, lambda: chaos.deliver(0)),
        "deliver": (60, lambda: chaos.deliver(anywhere())),
        "deliver a link": (30, lambda: chaos.deliver_link(node(), node())),
        "drop": (8, lambda: chaos.drop(anywhere())),
        "duplicate": (8, lambda: chaos.duplicate(anywhere())),
        "flow": (12, lambda: chaos.flow(rng.randint(1, 4))),
        "compact": (4, lambda: chaos.compact(node())),
        "flush": (4, lambda: chaos.flush(node())),
    }


def _request_steps(chaos: Chaos, rng: random.Random) -> dict[str, tuple[int, Callable[[], None]]]:
    def node() -> int:
        return rng.choice(NODES)

    def leader() -> int:
        return rng.choice(chaos.leaders() or NODES)

    return {
        "propose": (10, lambda: chaos.propose(node())),
        "propose to a leader": (30, lambda: chaos.propose(leader())),
        "read": (8, lambda: chaos.read(node())),
        "read at a leader": (15, lambda: chaos.read(leader())),
        "change": (8, lambda: chaos.change(leader(), rng.choice(list(ChangeKind)), node())),
        "transfer": (3, lambda: chaos.transfer(leader(), node())),
    }


def _fault_steps(chaos: Chaos, rng: random.Random) -> dict[str, tuple[int, Callable[[], None]]]:
    def node() -> int:
        return rng.choice(NODES)

    return {
        "campaign": (4, lambda: chaos.campaign(node())),
        "revolt": (8, lambda: chaos.revolt(rng.sample(NODES, rng.randint(2, 4)))),
        "crash": (4, lambda: chaos.crash(node(), synced=rng.random() < 0.5)),
        "restart": (12, lambda: chaos.restart(node())),
        "peer lost": (3, lambda: chaos.peer_disconnected(node(), node())),
        "unreachable": (2, lambda: chaos.unreachable(node(), node())),
        "cut": (4, lambda: chaos.cut(rng.sample(NODES, rng.randint(1, 2)))),
        "heal": (8, chaos.heal),
    }
