"""A cluster of Raft cores with an in-memory network and in-memory disks, in which each step is a call.

`tick` lets time pass at a server, `turn` processes its Ready, `sync` completes the write in flight, and `deliver` delivers a
message. `settle` repeats all of that until nothing is left to do. Raft's invariants are checked after each step
(raft_invariants).
"""

import random
from collections import deque
from collections.abc import Callable, Iterable

from raftkv.errors import ProposalDroppedError
from raftkv.server.raft import Config, Persist, Raft, RaftRole, decode_change, encode_change
from raftkv.server.raft.messages import (
    ChangeKind,
    Entry,
    EntryKind,
    InstallSnapshot,
    Membership,
    MembershipChange,
    Message,
    SnapshotMetadata,
)
from raftkv_chaos.rigs.raft_invariants import Invariants
from raftkv_chaos.rigs.raft_server import Server


class RaftCluster:
    """The servers and the messages in flight."""

    def __init__(
        self,
        voters: Iterable[int],
        server: type[Server] = Server,
        /,
        *,
        learners: Iterable[int] = (),
        seed: int = 0,
        **options: int,
    ) -> None:
        self._server = server
        self.options = options
        self.rng = random.Random(seed)
        self.servers: dict[int, Server] = {}
        self.network: deque[Message] = deque()
        self.cuts: set[frozenset[int]] = set()
        self.invariants = Invariants()
        self.observers: list[Callable[[str], None]] = []
        self.reads: dict[bytes, int] = {}
        self.dropped_reads: list[bytes] = []
        membership = Membership(tuple(sorted(voters)), tuple(sorted(learners)))
        for node_id in membership.voters + membership.learners:
            self.boot(node_id, membership)

    # --- servers ---------------------------------------------------------------------------------------------------

    def boot(self, node_id: int, membership: Membership | None = None) -> None:
        """Adds a server. Without a membership it waits until it is added."""
        config = Config(node_id=node_id, **self.options)  # type: ignore[arg-type] # all of these options are integers
        rng = random.Random(self.rng.getrandbits(32) ^ node_id)
        self.servers[node_id] = self._server(config, membership or Membership(), rng)

    def __getitem__(self, node_id: int) -> Raft:
        return self.servers[node_id].raft

    def up(self) -> list[int]:
        """Returns the running servers."""
        return [node_id for node_id, server in self.servers.items() if server.up]

    def crash(self, node_id: int, *, synced: bool = False) -> None:
        """Stops a server, which loses unsynced data. With `synced` the write in flight is completed, but its messages are lost."""
        server = self.servers[node_id]
        if synced and server.in_flight is not None:
            server.write()
        server.up = False

    def restart(self, node_id: int) -> None:
        """Restarts a server from its disk."""
        self.servers[node_id].start()
        self._check(node_id)

    # --- single steps ----------------------------------------------------------------------------------------------

    def tick(self, node_id: int, count: int = 1) -> None:
        """One tick passes at a server."""
        for _ in range(count):
            self[node_id].tick()
            self._check(node_id)

    def turn(self, node_id: int) -> None:
        """Processes a server's Ready: sends messages, applies entries, and starts a write."""
        server = self.servers[node_id]
        ready = server.raft.ready()
        self._send(node_id, ready.messages)
        if ready.persist is not None:
            assert server.in_flight is None, "one write at a time"
            server.in_flight = ready.persist
            self._trace_persist(node_id, ready.persist)
        for entry in ready.committed:
            server.apply(entry)
            self.invariants.applied(entry)
        if ready.committed:
            server.raft.applied_to(server.applied)
            self._trace(f"{node_id} applies {describe_entries(ready.committed)}")
        for context, index in ready.reads:
            self.invariants.read_answered(context, index)
            self.reads[context] = index
            self._trace(f"{node_id} reads {context.decode()} at {index}")
        for context in ready.dropped_reads:
            self.dropped_reads.append(context)
            self._trace(f"{node_id} lost read {context.decode()}")
        self._check(node_id)

    def sync(self, node_id: int) -> None:
        """Completes the write in flight and sends the messages that waited for it."""
        server = self.servers[node_id]
        if server.in_flight is None:
            return
        persist = server.write()
        self._send(node_id, persist.messages)
        server.raft.persisted(persist)
        self._check(node_id)

    def deliver(self, message: Message) -> None:
        """Delivers a message, unless its link is cut or its target is down."""
        target = self.servers.get(message.target)
        arrives = target is not None and target.up and not self.is_cut(message.source, message.target)
        if isinstance(message, InstallSnapshot):
            self._report_snapshot(message, ok=arrives)
        if arrives:
            assert target is not None
            target.raft.step(message)
            self._check(message.target)

    def lose(self, message: Message) -> None:
        """Drops a message."""
        if isinstance(message, InstallSnapshot):
            self._report_snapshot(message, ok=False)

    def _report_snapshot(self, message: InstallSnapshot, *, ok: bool) -> None:
        source = self.servers.get(message.source)
        if source is not None and source.up:
            source.raft.report_snapshot(message.target, ok=ok)
            self._check(message.source)

    # --- many steps ------------------------------------------------------------------------------------------------

    def settle(self, limit: int = 10_000) -> None:
        """Repeats turns, syncs and deliveries until nothing is left to do. Held disks stay busy."""
        for _ in range(limit):
            busy = False
            for node_id in self.up():
                server = self.servers[node_id]
                while server.raft.has_ready():
                    busy = True
                    self.turn(node_id)
                if server.in_flight is not None and not server.disk_held:
                    busy = True
                    self.sync(node_id)
            for _ in range(len(self.network)):
                busy = True
                self.deliver(self.network.popleft())
            if not busy:
                return
        raise AssertionError("the cluster does not settle")

    def pass_time(self, ticks: int) -> None:
        """Ticks all servers, and settles after each tick."""
        for _ in range(ticks):
            for node_id in self.up():
                self.tick(node_id)
            self.settle()

    def elect(self, node_id: int) -> None:
        """Makes a server the leader."""
        self[node_id].campaign()
        self.settle()
        if self[node_id].leader != node_id:  # voters still hear from another leader
            for other in self.up():
                self[other].peer_disconnected(self[other].leader)
            self[node_id].campaign()
            self.settle()
        assert self[node_id].leader == node_id

    def leader(self) -> int | None:
        """Returns the leader of the highest term, if any."""
        leaders = [(self[i].term, i) for i in self.up() if self[i].status().role == RaftRole.LEADER]
        return max(leaders)[1] if leaders else None

    # --- requests --------------------------------------------------------------------------------------------------

    def propose(self, node_id: int, *data: bytes) -> bool:
        """Proposes commands. False if they were dropped."""
        try:
            self[node_id].propose([(EntryKind.NORMAL, item) for item in data])
        except ProposalDroppedError:
            return False
        self._check(node_id)
        return True

    def change(self, node_id: int, kind: ChangeKind, member: int) -> bool:
        """Proposes a membership change. False if it was dropped."""
        data = encode_change(MembershipChange(kind, member))
        try:
            self[node_id].propose([(EntryKind.MEMBERSHIP, data)])
        except ProposalDroppedError:
            return False
        self._check(node_id)
        return True

    def read(self, node_id: int, context: bytes) -> None:
        """Requests a read index."""
        self[node_id].read_index(context)
        self.invariants.read_requested(context)

    def compact(self, node_id: int, index: int | None = None) -> None:
        """Compacts a log up to the applied index, or to `index`."""
        server = self.servers[node_id]
        index = min(server.applied, server.disk.log.last_index(), index if index is not None else server.applied)
        if index > server.disk.log.first_index() - 1:
            server.flush()
            server.raft.compact(index)
            server.disk.log.compact(index)
            self._check(node_id)

    def data(self, node_id: int) -> list[bytes]:
        """Returns the commands in a server's log."""
        return [entry.data for entry in log_of(self[node_id]) if entry.data and entry.kind == EntryKind.NORMAL]

    # --- the network -----------------------------------------------------------------------------------------------

    def cut(self, *groups: Iterable[int]) -> None:
        """Drops all messages between different groups from now on."""
        sets = [set(group) for group in groups]
        self.cuts = {frozenset((a, b)) for one in sets for other in sets if one is not other for a in one for b in other}

    def heal(self) -> None:
        """Restores all links."""
        self.cuts = set()

    def is_cut(self, source: int, target: int) -> bool:
        """Returns whether messages between the two are dropped."""
        return frozenset((source, target)) in self.cuts

    def take(self, source: int, target: int) -> list[Message]:
        """Removes the messages of one link from the network."""
        taken = [message for message in self.network if (message.source, message.target) == (source, target)]
        self.network = deque(message for message in self.network if (message.source, message.target) != (source, target))
        return taken

    def _send(self, node_id: int, messages: list[Message]) -> None:
        for message in messages:
            assert message.source == node_id
            self.invariants.sent(message, self.servers[node_id])
            self.network.append(message)
            self._trace(describe(message))

    # --- tracing --------------------------------------------------------------------------------------------------

    def _check(self, node_id: int) -> None:
        self.invariants.check(node_id, self.servers)

    def _trace_persist(self, node_id: int, persist: Persist) -> None:
        if self.observers:
            self._trace(f"{node_id} persists {describe_persist(persist)}")

    def _trace(self, line: str) -> None:
        for observer in self.observers:
            observer(line)


def log_of(raft: Raft) -> list[Entry]:
    """Returns all entries of a core, on disk and in memory."""
    log = raft._log
    entries: list[Entry] = []
    index = log.start_index + 1
    while index <= log.last_index:
        entries += log.slice(index, log.last_index + 1, 1 << 30)
        index = entries[-1].index + 1
    return entries


def describe_entries(entries: Iterable[Entry]) -> str:
    """Returns entries as index@term:data."""
    return " ".join(f"{entry.index}@{entry.term}{describe_data(entry)}" for entry in entries)


def describe_data(entry: Entry) -> str:
    """Returns the data of an entry as text."""
    if entry.kind == EntryKind.MEMBERSHIP:
        change = decode_change(entry.data)
        return f":{change.kind.name.lower()}-{change.node_id}"
    return f":{entry.data.decode()}" if entry.data else ""


def describe_snapshot(snapshot: SnapshotMetadata) -> str:
    """Returns a snapshot in one line."""
    learners = f"+{list(snapshot.membership.learners)}" if snapshot.membership.learners else ""
    return f"snapshot {snapshot.index}@{snapshot.term} of {list(snapshot.membership.voters)}{learners}"


def describe_persist(persist: Persist) -> str:
    """Returns a write in one line."""
    parts = [] if persist.must_sync else ["(unsynced)"]
    if persist.hard_state is not None:
        parts.append("term={} vote={} commit={}".format(*persist.hard_state))
    if persist.snapshot is not None:
        parts.append(describe_snapshot(persist.snapshot))
    if persist.entries:
        parts.append(describe_entries(persist.entries))
    return " ".join(parts)


def describe(message: Message) -> str:
    """Returns a message in one line, without empty fields."""
    fields = []
    for name in message.__dataclass_fields__:
        value = getattr(message, name)
        if name in {"source", "target", "term"} or value in {False, b"", ()} or (value == 0 and name.startswith("hint")):
            continue
        if name == "entries":
            fields.append(f"[{describe_entries(value)}]")
        elif name == "snapshot":
            fields.append(describe_snapshot(value))
        elif name == "proposals":
            fields.append(str([data.decode() for _, data in value]))
        elif name == "context":
            fields.append(f"context={int.from_bytes(value, 'big') if len(value) == 8 else value.decode()}")
        else:
            fields.append(name if value is True else f"{name}={value}")
    return " ".join([f"{message.source}->{message.target}", type(message).__name__, f"term={message.term}", *fields])
