"""Random operations and faults on the Raft core, with the replicas' storage: each write also goes through the storage writer, and
after each write and crash the stored log must equal the expected one.

Sometimes a node lags so far that it needs a snapshot while leadership changes. Everything that it receives in one turn is written
in one batch.
"""

import asyncio
import random
from typing import Any, cast

from raftkv._runtime.clock import ManualClock
from raftkv.server.raft import Config, Persist
from raftkv.server.raft.messages import InstallSnapshot, Membership
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.storage_writer import StorageWriter
from raftkv.server.storage.log import LogStore
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.snapshot import SnapshotReceiver
from raftkv.server.storage.thread import InlineExecutor
from raftkv_chaos.mutants.finders.raft import VARIANTS
from raftkv_chaos.rigs.raft_faults import NODES, Chaos, walk
from raftkv_chaos.rigs.raft_server import Server

ALL_BYTES = 1 << 30
SNAPSHOTS = 6
STEPS = 100
MAX_TURNS = 30


class _NoTimers:
    """A loop without timers, so that delayed rows wait for the next batch."""

    def time(self) -> float:
        return 0.0

    def call_later(self, *_: object) -> _NoTimers:
        return self

    def cancel(self) -> None:
        pass


class StoredServer(Server):
    """A server with a second disk, whose content must be equal."""

    def __init__(self, config: Config, membership: Membership, rng: random.Random) -> None:
        self._rng = random.Random(rng.getrandbits(32))  # noqa: S311 (to be repeated)
        self._engine = MemoryEngine()
        super().__init__(config, membership, rng)

    def start(self) -> None:
        """Restarts the server."""
        self._engine = self._engine.crash(self._rng)
        self._store = LogStore.open(self._engine)
        self._writer = StorageWriter(
            self._engine,
            self._store,
            Overlay(self._engine),
            InlineExecutor(lambda work, *arguments: work(*arguments)),
            cast("asyncio.AbstractEventLoop", _NoTimers()),
            clock=ManualClock(),
            metrics=ReplicaMetrics(),
            synced=lambda _: None,
            written=lambda: None,
            failed=_fail,
        )
        self._compare()
        super().start()

    def write(self) -> Persist:
        """Writes to both disks."""
        persist = self.in_flight
        assert persist is not None, "a persist is in flight"
        start = self.disk.log.first_index() - 1
        if start > self._store.start[0]:
            self._writer.compact_log(start)
        if persist.snapshot is not None:
            self._writer.install(persist, cast("SnapshotReceiver", self._engine.stage()), lambda: None)
        else:
            self._writer.persist(persist)
        super().write()
        self._compare()
        return persist

    def _compare(self) -> None:
        """Compares the stored log with the plain disk. The commit index and deletions may be delayed."""
        stored, disk = LogStore.open(self._engine), self.disk
        for name in ("term", "vote"):
            one, other = getattr(stored.hard_state, name), getattr(disk.hard_state, name)
            assert one == other, f"the stored {name} is {one}, but {other} was written"
        first, end = disk.log.first_index(), disk.log.last_index() + 1
        assert (stored.first_index() <= first, stored.last_index() + 1) == (True, end), "the stored log has another end"
        if first < end:
            entries: Any = stored.entries(first, end, ALL_BYTES)
            assert entries == disk.log.entries(first, end, ALL_BYTES), "the stored entries differ"


def _fail(error: BaseException) -> None:
    raise error


def find(seed: int) -> None:
    """Runs one cluster, with random operations and snapshots alternately."""
    rng = random.Random(seed)  # noqa: S311 (to be repeated)
    voters = NODES[: rng.choice((3, 5))]
    chaos = Chaos(voters, StoredServer, learners=(), seed=seed, **VARIANTS[seed % len(VARIANTS)])
    for _ in range(SNAPSHOTS):
        walk(chaos, rng, rng.randrange(STEPS))
        _catch_up_by_snapshot(chaos, rng, rng.choice(voters))
    chaos.recover()


def _catch_up_by_snapshot(chaos: Chaos, rng: random.Random, lagging: int) -> None:
    """Disconnects a node until the others have compacted the entries that it lacks. When it is about to get a snapshot,
    leadership changes.
    """
    others = [node for node in NODES if node != lagging]
    for node in NODES:
        chaos.restart(node)
    chaos.cut(others)
    for _ in range(rng.randint(2, 6)):
        for leader in chaos.leaders():
            chaos.propose(leader)
        chaos.flow(2)
    for node in others:
        chaos.compact(node)
    chaos.heal()
    if not _wait_for_snapshot(chaos, lagging):
        return
    _move_leadership(chaos, rng, others)
    network = chaos.cluster.network
    for message in rng.sample(arrived := [message for message in network if message.target == lagging], len(arrived)):
        network.remove(message)
        chaos.cluster.deliver(message)
    for _ in range(rng.randint(1, 3)):
        chaos.turn(lagging)
        chaos.sync(lagging)
    if rng.random() < 0.5:
        chaos.crash(lagging, synced=rng.random() < 0.5)


def _wait_for_snapshot(chaos: Chaos, lagging: int) -> bool:
    network = chaos.cluster.network
    for _ in range(MAX_TURNS):
        for node in NODES:
            chaos.tick(node)
            chaos.turn(node)
            chaos.sync(node)
        if any(isinstance(message, InstallSnapshot) and message.target == lagging for message in network):
            return True
        for _ in range(len(network)):
            chaos.deliver(0)
    return False


def _move_leadership(chaos: Chaos, rng: random.Random, others: list[int]) -> None:
    """Transfers leadership while messages to the lagging node stay in flight."""
    for leader in chaos.leaders():
        chaos.transfer(leader, rng.choice(others))
    for _ in range(rng.randint(1, 5)):
        for node in others:
            chaos.turn(node)
            chaos.sync(node)
        for source in NODES:
            for target in others:
                chaos.deliver_link(source, target)
