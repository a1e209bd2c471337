"""Logs slow requests, and records spans of traced ones. Neither contains values, passwords or tokens, and spans have no keys."""

from collections.abc import Callable, Generator, Sequence
from math import inf
from typing import Any

import structlog

from raftkv._net.tracing import Recorder, TraceContext, current, unpack
from raftkv._runtime.clock import Clock
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry
from raftkv.server.replica.proposals import Proposal
from raftkv.server.replica.timeline import Stage, Timeline

log = structlog.get_logger(__name__)

LINES_PER_SECOND = 10
"""If many requests are slow, some examples and a count are enough."""


class RequestTracer:
    """Logs and traces the requests of one node."""

    def __init__(self, clock: Clock, *, node_id: int, slow_s: float) -> None:
        """`slow_s`: the duration above which a request is logged."""
        self.timeline = Timeline()
        self.slow_s = slow_s
        self.slow = 0
        """The number of slow requests."""
        self.recorder: Recorder | None = None
        self.describe: Callable[[Any], dict[str, Any]] | None = None
        """Returns the user, address and key of the `caller` of a proposal or a read."""
        self._clock = clock
        self._node = {"raftkv.member": f"{node_id:x}"}
        self._led_since = inf
        self._second = -inf
        self._lines = 0
        self._suppressed = 0

    def begin_turn(self) -> None:
        """Clears the trace context: a turn is for all requests, not only for the one that caused it."""
        if self.recorder is not None:
            current.set(None)

    def leader_known(self) -> None:
        """Requests from before the first leader are not logged: they waited for the cluster to start."""
        if self._led_since == inf:
            self._led_since = self._clock.now()

    # --- marks ----------------------------------------------------------------------------------------------------------

    def appended(self, entries: Sequence[Entry]) -> None:
        """These entries were submitted to the disk."""
        self.timeline.appended(entries[0].index, entries[-1].index, self._clock.now())

    def synced(self, entries: Sequence[Entry]) -> None:
        """These entries are on disk."""
        self.timeline.synced(entries[0].index, entries[-1].index, self._clock.now())

    def committed(self, entries: Sequence[Entry]) -> None:
        """These entries are committed."""
        self.timeline.committed(entries[0].index, entries[-1].index, self._clock.now())

    # --- writes ---------------------------------------------------------------------------------------------------------

    def applied(self, trace: bytes, index: int) -> None:
        """A traced entry was applied here. Each node records its own part of the trace."""
        parent = unpack(trace)
        if self.recorder is not None and parent is not None:
            self._record(self.timeline.stages(index, self._clock.now()), parent)

    def answered(self, proposal: Proposal, index: int, applied: float) -> None:
        """A write that was slow or is traced was answered. `applied`: when it was applied."""
        now = self._clock.now()
        if self.recorder is None and now - self._second < 1.0 and self._lines >= LINES_PER_SECOND:
            self._suppress(proposal.since)
            return
        since, offered = proposal.since, proposal.offered_at
        within = self.timeline.stages(index, applied)
        arrived = within[0].start if within else applied
        before = [Stage("queue", since, offered), Stage("propose", offered, max(offered, arrived))]
        answer = Stage("answer", applied, now)
        if self.recorder is not None and proposal.trace is not None:
            self._record([*before, answer], proposal.trace)
        if now - since > self.slow_s:
            kind = Command.FromString(proposal.data).WhichOneof("body")
            self._log(str(kind), since, [*before, *within, answer], proposal.trace, proposal.caller, size=len(proposal.data))

    # --- reads ----------------------------------------------------------------------------------------------------------

    def waited(self, since: float, began: float, trace: TraceContext | None, caller: object = None) -> None:
        """A slow read, which arrived at `since` and may read the state at `began`."""
        self._log("read", since, [Stage("read index", since, began)], trace, caller)

    def traced_read(self, work: Callable[[], Any], parent: TraceContext, since: float) -> Callable[[], Any]:
        """Wraps the work of a traced read, which is called when it may read the state."""

        def read() -> Any:
            began = self._clock.now()
            self._record([Stage("read index", since, began)], parent)
            result = work()
            if isinstance(result, Generator):
                return self._read_slices(result, parent, began)
            self._record([Stage("look", began, self._clock.now())], parent)
            return result

        return read

    def _read_slices(self, steps: Generator[None, None, Any], parent: TraceContext, began: float) -> Generator[None, None, Any]:
        result = yield from steps
        self._record([Stage("look", began, self._clock.now())], parent)
        return result

    # --- both -----------------------------------------------------------------------------------------------------------

    def context(self) -> TraceContext | None:
        """The trace context of the running code, if it is recorded."""
        return None if self.recorder is None else current.get()

    def _record(self, stages: Sequence[Stage], parent: TraceContext) -> None:
        assert self.recorder is not None
        for stage in stages:
            self.recorder.record(stage.name, parent, stage.start, stage.end, self._node)

    def _log(
        self, request: str, since: float, stages: Sequence[Stage], trace: TraceContext | None, caller: object, **more: int
    ) -> None:
        now = self._clock.now()
        if now - self._second >= 1.0:
            self._second, self._lines = now, 0
        if self._lines >= LINES_PER_SECOND:
            self._suppress(since)
            return
        if since < self._led_since:
            return
        self.slow += 1
        self._lines += 1
        facts: dict[str, Any] = {"request": request, "took_ms": _milliseconds(now - since), **more}
        if caller is not None and self.describe is not None:
            facts.update(self.describe(caller))
        for stage in stages:
            facts[stage.name.replace(" ", "_") + "_ms"] = _milliseconds(stage.end - stage.start)
        if trace is not None:
            facts["trace_id"] = trace.trace_hex
        if self._suppressed:
            facts["not_told"], self._suppressed = self._suppressed, 0
        log.warning("slow request", **facts)

    def _suppress(self, since: float) -> None:
        """Counts a slow request without a line of its own."""
        if since >= self._led_since:
            self.slow += 1
            self._suppressed += 1


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000.0, 3)
