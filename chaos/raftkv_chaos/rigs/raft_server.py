"""One server of `raft_cluster`: a Raft core and its in-memory disk."""

import random
from dataclasses import dataclass, field

from raftkv.server.raft import Config, MemoryLog, Persist, Raft, apply_change, decode_change
from raftkv.server.raft.messages import (
    Entry,
    EntryKind,
    HardState,
    Membership,
)


@dataclass
class Disk:
    """The state that survives a crash. `applied` and `membership` are from the last stored state of the state machine."""

    log: MemoryLog = field(default_factory=MemoryLog)
    hard_state: HardState = field(default_factory=HardState)
    applied: int = 0
    membership: Membership = field(default_factory=Membership)


class Server:
    """A machine: a persistent disk and a Raft core, which is lost in a crash."""

    def __init__(self, config: Config, membership: Membership, rng: random.Random) -> None:
        self.config = config
        self.rng = rng
        self.disk = Disk(membership=membership)
        self.disk_held = False
        self.start()

    def start(self) -> None:
        """Starts from the content of the disk."""
        disk = self.disk
        self.up = True
        self.in_flight: Persist | None = None
        self.applied = disk.applied
        self.membership = disk.membership
        self.raft = Raft(
            self.config,
            disk.log,
            self.rng,
            hard_state=disk.hard_state,
            membership=disk.membership,
            applied=disk.applied,
        )

    def write(self) -> Persist:
        """Completes the write in flight."""
        persist = self.in_flight
        assert persist is not None
        self.in_flight = None
        disk = self.disk
        if persist.snapshot is not None:
            disk.log.install(persist.snapshot)
            disk.applied, disk.membership = persist.snapshot.index, persist.snapshot.membership
            self.applied, self.membership = disk.applied, disk.membership
        if persist.entries:
            disk.log.append(persist.entries)
        if persist.hard_state is not None:
            disk.hard_state = persist.hard_state
        return persist

    def apply(self, entry: Entry) -> None:
        """Applies one entry to the state machine in memory."""
        assert entry.index == self.applied + 1, "entries are applied in order"
        self.applied = entry.index
        if entry.kind == EntryKind.MEMBERSHIP:
            self.membership = apply_change(self.membership, decode_change(entry.data))

    def flush(self) -> None:
        """Stores the state of the state machine."""
        self.disk.applied, self.disk.membership = self.applied, self.membership
