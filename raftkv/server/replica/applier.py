"""Applies committed entries and answers proposals.

Entries are applied in order, many in one pass, for a limited time in each turn of the event loop. A single long one (a delete
of a million keys) continues in the next turns, and its partial result is not visible.
"""

from collections import deque
from collections.abc import Callable, Sequence

import structlog

from raftkv.server.raft.messages import Entry
from raftkv.server.replica.components import ReplicaComponents, ReplicaSettings
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.pending_views import PendingViews
from raftkv.server.replica.proposals import Proposals
from raftkv.server.replica.request_tracer import RequestTracer
from raftkv.server.state import ApplyResult
from raftkv.server.state.mvcc import Event
from raftkv.server.state.mvcc.sliced_work import SlicedWork
from raftkv.server.threshold import Threshold

log = structlog.get_logger(__name__)

TURN_SHARE_S = 0.005
"""Time for applying entries in one turn of the event loop. If entries were left over, they get as much time as everything else took
since: while requests arrive faster than they are handled, most are rejected, and those that are committed must not wait for that.
"""
LONG_ENTRY_SHARE_S = 0.0005
"""The same while a long entry continues: about one slice, because a keepalive needs several turns, and waits for this time in each."""
MAX_TURN_SHARE_S = 0.25
"""Well below the election timeout."""
ENTRIES_PER_CLOCK_READ: Threshold = 16
FREED_EVENTS: Threshold = 5000
"""Events of one entry that are freed at once, in about half a millisecond."""
MAX_PENDING_BYTES: Threshold = 64 * 1024 * 1024
"""The size of rows waiting for the disk above which applying pauses."""


class Applier:
    """Applies the entries that Raft has committed, and answers the proposals that wait for them."""

    def __init__(
        self,
        components: ReplicaComponents,
        proposals: Proposals,
        settings: ReplicaSettings,
        *,
        answer: Callable[[ApplyResult, int], None],
        changed: Callable[[Sequence[Event]], None],
        metrics: ReplicaMetrics,
        request_tracer: RequestTracer,
    ) -> None:
        """`answer` is called with the result and number of every proposal that was made here. `changed` is called before, with
        the events of every result that has some.
        """
        self._machine = components.machine
        self._overlay = components.overlay
        self._proposals = proposals
        self._clock = components.clock
        self._node_id = settings.node_id
        self._max_response_bytes = settings.max_response_bytes
        self._answer = answer
        self._changed = changed
        self._metrics = metrics
        self._request_tracer = request_tracer
        self._slow_s = settings.slow_apply_s
        self.at = components.clock.now()
        """The time at which something was last applied; at most a few milliseconds late."""
        self._backlog: deque[Entry] = deque()
        self._long: tuple[Entry, SlicedWork[ApplyResult]] | None = None
        self._long_since = 0.0
        self._unfreed: list[Event] = []
        """Keeps the events of a long entry, so that they are freed in slices."""
        self.views = PendingViews(components.machine)
        self._left_at = 0.0
        """The end of the last turn, if it left entries over; otherwise 0."""

    def extend(self, entries: Sequence[Entry]) -> None:
        """Adds committed entries, in order."""
        self._backlog.extend(entries)

    @property
    def busy(self) -> bool:
        """Whether there is anything left to apply or to free."""
        return bool(self._backlog) or self._long is not None or bool(self._unfreed)

    @property
    def waits_for_disk(self) -> bool:
        """Whether too many rows of earlier entries are not written yet."""
        return self._overlay.pending_bytes >= MAX_PENDING_BYTES

    def serve_views(self) -> None:
        """Serves the views of the last applied entry, unless the next one is half applied."""
        if self.views.requests and self._long is None:
            self.views.serve()

    def clear(self) -> None:
        """Drops all entries, because a snapshot has replaced the state."""
        self._backlog.clear()
        self._long = None
        self._unfreed = []

    def run(self) -> bool:
        """Applies entries for the time that one turn allows. Returns whether any entry was completed."""
        before = self._machine.applied_index
        began = now = self.at = self._clock.now()
        share = began - self._left_at if self._left_at else 0.0
        least = TURN_SHARE_S if self._long is None else LONG_ENTRY_SHARE_S
        end = began + min(max(share, least), MAX_TURN_SHARE_S)
        while self.busy and not self.waits_for_disk:
            self._run_some()
            now = self.at = self._clock.now()
            if now >= end:
                break
        self._left_at = now if self.busy else 0.0
        self._metrics.apply_s.observe(now - began)
        if self._machine.applied_index == before:
            return False
        self._machine.record_progress()
        return True

    def _run_some(self) -> None:
        """Applies a slice of the current long entry, or some short entries."""
        if self._unfreed:
            del self._unfreed[-FREED_EVENTS:]
            return
        if self._long is not None:
            self._continue_long()
            return
        backlog = self._backlog
        for _ in range(min(len(backlog), ENTRIES_PER_CLOCK_READ)):
            if not self._apply(backlog.popleft()):
                return

    def _apply(self, entry: Entry) -> bool:
        """Applies one entry. Returns False for a long one, which is only started."""
        self._proposals.term_applied(entry.term)
        outcome = self._machine.apply(entry, self._response_limit)
        if isinstance(outcome, ApplyResult):
            self._finish(outcome)
            return True
        self._long = (entry, outcome)
        self._long_since = self._clock.now()
        return False

    def _response_limit(self, proposer: int, proposal: int) -> int:
        """No client waits for the entries of other members, for those of an earlier life, or after its timeout."""
        return self._max_response_bytes if proposer == self._node_id and self._proposals.is_awaited(proposal) else 0

    def _continue_long(self) -> None:
        assert self._long is not None
        try:
            next(self._long[1])
        except StopIteration as end:
            entry, self._long = self._long[0], None
            took = self._clock.now() - self._long_since
            if took > self._slow_s:
                self._metrics.slow_applies += 1
                log.warning("slow apply", index=entry.index, took_ms=round(took * 1000.0, 3), size=len(entry.data))
            if len(end.value.events) > FREED_EVENTS:
                self._unfreed = list(end.value.events)
            self._finish(end.value)

    def _finish(self, outcome: ApplyResult) -> None:
        if outcome.events:
            self._changed(outcome.events)
        if outcome.trace:
            self._request_tracer.applied(outcome.trace, self._machine.applied_index)
        if outcome.proposer == self._node_id:
            self._answer(outcome, outcome.proposal)
        if self.views.requests:
            self.views.serve()
