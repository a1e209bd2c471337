"""Log entries for short tests, and a state machine over an in-memory engine."""

from collections.abc import Iterator
from typing import Any

from raftkv.pb import rpc
from raftkv.pb.command import Command, RequestId
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import ApplyResult, StateMachine
from raftkv.server.state.jobs import rules
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay

Rows = dict[Table, dict[bytes, bytes]]
MARKER = {"version": rules.VERSION, "max_jobs": rules.MAX_JOBS}
"""The body of `set_job_rules_9`, which must precede each change of a job."""


class Machine:
    """A state machine that applies each command as the next entry of the log."""

    def __init__(self, engine: MemoryEngine | None = None) -> None:
        self.engine = MemoryEngine() if engine is None else engine
        self.state = Overlay(self.engine)
        self.machine = StateMachine(self.state)
        finish(self.machine.load())

    def apply(self, *, request_id: tuple[bytes, int] | None = None, **body: Any) -> ApplyResult:
        """Applies a command: `apply(put=PutRequest(...))`."""
        return self.apply_data(command(request_id=request_id, **body))

    def apply_data(self, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> ApplyResult:
        return self.apply_entry(Entry(self.machine.applied_index + 1, 3, kind, data))

    def apply_entry(self, entry: Entry) -> ApplyResult:
        outcome = finish(self.machine.apply(entry))
        assert isinstance(outcome, ApplyResult)
        return outcome

    def write(self) -> None:
        """Writes the changes to the engine."""
        self.machine.record_progress()
        self.engine.write(Batch(rows=self.state.seal()), sync=True)
        self.state.written()

    def restarted(self) -> Machine:
        """A state machine that is loaded from the written rows."""
        self.write()
        return Machine(self.engine)

    def rows(self) -> Rows:
        """All rows, including those that are not written yet."""
        self.machine.record_progress()
        return {table: dict(self.state.scan(table)) for table in Table if table.replicated}


def command(*, request_id: tuple[bytes, int] | None = None, proposer: int = 1, proposal: int = 7, **body: Any) -> bytes:
    """An encoded command."""
    message = Command(proposer=proposer, proposal=proposal, **body)
    if request_id is not None:
        message.request_id.CopyFrom(RequestId(client=request_id[0], sequence=request_id[1]))
    return message.SerializeToString()


def put(key: bytes, value: bytes = b"", **options: Any) -> dict[str, Any]:
    """The body of a put: `apply(**put(b"a"))`."""
    return {"put": rpc.PutRequest(key=key, value=value, **options)}


def entries(commands: list[bytes]) -> Iterator[Entry]:
    for index, data in enumerate(commands, start=1):
        yield Entry(index, 1, EntryKind.NORMAL, data)
