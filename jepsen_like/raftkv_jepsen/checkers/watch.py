"""Compares watches with the replayed log.

The findings are named after etcd's guarantees for watches:

| finding | violation |
|---|---|
| filter | an event outside the range, or of a kind that was filtered out |
| ordered | an event of an earlier revision than the one before |
| unique | the same (revision, key) twice |
| atomic | a revision in two responses without the fragment flag |
| reliable | the events up to the last received revision are not those of the log |
| resumable | the first event is not the first one of the log from the start revision |
| bookmarkable | a progress revision that decreases, is older than a sent event, or is followed by an older event |
| prev_kv | the previous value differs from the log |
| is_create | creation and modification are confused |
| lease delete | the deletion of a key by the end of its lease is missing |
| compacted start | a compacted start revision was not rejected with the compact revision, or another one was |
| future start | an event or progress from before the start revision |
| fragment | a fragment that was not requested |
| watch id | an id that is used twice at once on a stream, or was never created |
| after cancel | an event after the end of the watch |
| header revision | the revision in the header decreased on a stream |

The messages are events of type `receive` with f `watch`. `process` is the stream, and the value has a `kind`:

    create      watch, key, range_end, start_revision, prev_kv, filters, fragment      the request; the recorder has named the watch
    created     watch, watch_id, revision
    events      watch_id, revision, fragment, events: [type, key, value, create, mod, version, lease, prev or null]
    progress    watch_id, revision
    cancelled   watch_id, revision, compact_revision
    final       revision            the end of the run; all watches had time to reach this revision

If a watch has not reached `final`, the verdict is unknown. If the log has gaps, other clients may have compacted at any revision.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import Event, Operation, Process, as_json, message_at
from raftkv_jepsen.replay import Change, Replay
from raftkv_jepsen.store import Row, within
from raftkv_jepsen.verdict import Finding, Validity, Verdict, judged

PUT, DELETE = "put", "delete"


@dataclass(frozen=True, slots=True)
class ReceivedEvent:
    """An event as the client received it."""

    type: str
    row: Row
    previous: Row | None

    @property
    def revision(self) -> int:
        """The revision of the event."""
        return self.row.mod

    @property
    def key(self) -> str:
        """The key of the event."""
        return self.row.key


@dataclass(slots=True)
class WatchRecord:
    """A watch request and its progress."""

    name: str
    stream: Process
    key: str
    range_end: str
    start: int
    prev_kv: bool
    filters: frozenset[str]
    fragment: bool
    created: int | None = None
    cancelled: bool = False
    events: list[ReceivedEvent] = field(default_factory=list)
    progress: int = 0
    in_fragment: bool = False
    messages: dict[int, Operation] = field(default_factory=dict)
    """The first message that has each revision, as an event or as progress."""

    @property
    def first(self) -> int:
        """The first revision from which it must get events."""
        return self.start if self.start > 0 else (self.created or 0) + 1

    @property
    def last(self) -> int:
        """The last revision that it has reached."""
        return max(self.events[-1].revision if self.events else 0, self.progress)

    def must_receive(self, change: Change) -> bool:
        """Returns whether the watch must get this change."""
        kind = DELETE if change.row is None else PUT
        return within(change.key, self.key, self.range_end) and f"no{kind}" not in self.filters


@dataclass(slots=True)
class OpenWatches:
    """The open watches of all streams."""

    by_name: dict[tuple[Process, str], WatchRecord] = field(default_factory=dict)
    by_id: dict[tuple[Process, int], WatchRecord] = field(default_factory=dict)
    header: dict[Process, int] = field(default_factory=dict)


def check_watches(events: Iterable[Event], replay: Replay) -> Verdict:
    """Checks all watches in a history.

    Raises:
        HistoryError: an event lacks a field.
    """
    checker = WatchChecker(replay)
    for place, event in enumerate(events):
        if event.type == "receive" and event.f == "watch":
            try:
                checker.process_message(message_at(place, event))
            except (KeyError, TypeError, ValueError) as error:
                raise HistoryError(
                    f"missing or invalid field of a watch event: {error}: {as_json(event.value):.120}"
                ) from error
    return checker.verdict()


class WatchChecker:
    """Processes the events of all streams, and compares them with the log at the end."""

    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        self._streams = OpenWatches()
        self._watches: list[WatchRecord] = []
        self._findings: list[Finding] = []
        self._final = 0
        self._message: Operation | None = None
        """The message that is being checked."""

    def process_message(self, event: Operation) -> None:
        """Processes a message of a stream."""
        self._message = event
        fields = dict(event.argument)
        kind = fields["kind"]
        if kind == "create":
            self._on_create_request(event.process, fields)
        elif kind == "final":
            self._final = int(fields["revision"])
        elif kind == "created":
            self._on_created(event.process, fields)
        else:
            self._check_header(event.process, fields)
            watch = self._streams.by_id.get((event.process, fields["watch_id"]))
            if watch is None:
                self._report("watch id", f"stream {event.process}: {kind} for the unknown id {fields['watch_id']}")
            elif watch.cancelled:
                self._report(
                    "after cancel", f"{watch.name}: {kind} at revision {fields.get('revision')} after it was cancelled"
                )
            elif kind == "events":
                self._on_events(watch, fields)
            elif kind == "progress":
                self._on_progress(watch, int(fields["revision"]))
            elif kind == "cancelled":
                self._on_cancelled(watch, fields)
            else:
                raise ValueError(f"kind {kind!r}")

    def _report(self, name: str, text: str) -> None:
        self._findings.append(Finding(name, text, () if self._message is None else (self._message,)))

    def _reached(self, watch: WatchRecord, revision: int) -> None:
        assert self._message is not None
        watch.messages.setdefault(revision, self._message)

    def _on_create_request(self, stream: Process, fields: dict[str, Any]) -> None:
        watch = WatchRecord(
            str(fields["watch"]),
            stream,
            fields["key"],
            fields.get("range_end") or "",
            int(fields.get("start_revision") or 0),
            bool(fields.get("prev_kv")),
            frozenset(fields.get("filters") or ()),
            bool(fields.get("fragment")),
        )
        self._streams.by_name[stream, watch.name] = watch
        self._watches.append(watch)

    def _on_created(self, stream: Process, fields: dict[str, Any]) -> None:
        watch = self._streams.by_name[stream, str(fields["watch"])]
        watch_id, watch.created = fields["watch_id"], int(fields["revision"])
        self._check_header(stream, fields)
        known = self._streams.by_id.get((stream, watch_id))
        if known is not None and not known.cancelled:
            self._report("watch id", f"{watch.name} got id {watch_id}, which {known.name} uses on stream {stream}")
        self._streams.by_id[stream, watch_id] = watch

    def _check_header(self, stream: Process, fields: dict[str, Any]) -> None:
        revision = fields.get("revision")
        if revision is None:
            return
        before = self._streams.header.get(stream, 0)
        if revision < before:
            self._report("header revision", f"stream {stream}: {revision} after {before}")
        self._streams.header[stream] = max(before, revision)

    def _on_events(self, watch: WatchRecord, fields: dict[str, Any]) -> None:
        received = [_parse_event(each) for each in fields["events"]]
        flagged = bool(fields.get("fragment"))
        if flagged and not watch.fragment:
            self._report("fragment", f"{watch.name}: a fragment that was not requested")
        if received and watch.events and not watch.in_fragment and received[0].revision == watch.events[-1].revision:
            self._report("atomic", f"{watch.name}: revision {received[0].revision} in two responses")
        watch.in_fragment = flagged
        for event in received:
            self._check_order(watch, event)
            watch.events.append(event)
            self._reached(watch, event.revision)

    def _check_order(self, watch: WatchRecord, event: ReceivedEvent) -> None:
        """Checks an event against the earlier ones."""
        kept = f"no{event.type}" not in watch.filters and within(event.key, watch.key, watch.range_end)
        if not kept:
            self._report("filter", f"{watch.name}: {event.type} of {event.key!r} at {event.revision}")
        if watch.start > 0 and event.revision < watch.start:
            self._report("future start", f"{watch.name} starts at {watch.start} and got {event.key!r} at {event.revision}")
        if event.revision <= watch.progress:
            self._report("bookmarkable", f"{watch.name}: progress {watch.progress}, then an event at {event.revision}")
        if not watch.events:
            return
        before = watch.events[-1].revision
        if event.revision < before:
            self._report("ordered", f"{watch.name}: an event at {event.revision} after one at {before}")
        same = (other for other in reversed(watch.events) if other.revision == event.revision and other.key == event.key)
        if next(same, None) is not None:
            self._report("unique", f"{watch.name}: {event.key!r} at {event.revision} twice")

    def _on_progress(self, watch: WatchRecord, revision: int) -> None:
        if revision < watch.progress:
            self._report("bookmarkable", f"{watch.name}: progress {revision} after {watch.progress}")
        if watch.events and revision < watch.events[-1].revision:
            self._report("bookmarkable", f"{watch.name}: progress {revision} after an event at {watch.events[-1].revision}")
        if 0 < revision < watch.start - 1:
            self._report("future start", f"{watch.name} starts at {watch.start} and got progress {revision}")
        watch.progress = max(watch.progress, revision)
        self._reached(watch, revision)

    def _on_cancelled(self, watch: WatchRecord, fields: dict[str, Any]) -> None:
        watch.cancelled = True
        compacted = int(fields.get("compact_revision") or 0)
        if not compacted:
            return
        following = max(watch.first, watch.last + 1)
        known = self._replay.gaps or any(compaction.compacted == compacted for compaction in self._replay.compactions)
        if not known or following >= compacted + 1:
            self._report(
                "compacted start", f"{watch.name} at {following} was rejected with compact revision {compacted}, which is wrong"
            )

    def verdict(self) -> Verdict:
        """Compares all watches with the log."""
        for watch in self._watches:
            if watch.created is not None:
                self._compare(watch)
        behind = [watch for watch in self._watches if self._is_behind(watch)]
        counts = {
            "watches": len(self._watches),
            "events": sum(len(watch.events) for watch in self._watches),
            "cancelled": sum(watch.cancelled for watch in self._watches),
            "behind": len(behind),
        }
        verdict = judged(self._findings, counts)
        if behind and not self._findings:
            verdict.validity = Validity.UNKNOWN
        return verdict

    def _is_behind(self, watch: WatchRecord) -> bool:
        if watch.created is None or watch.cancelled:
            return False
        return any(watch.must_receive(change) for change in self._replay.between(max(watch.last + 1, watch.first), self._final))

    def _compare(self, watch: WatchRecord) -> None:
        self._message = next(iter(watch.messages.values()), None)
        self._compacted_start(watch)
        must_receive = [change for change in self._replay.between(watch.first, watch.last) if watch.must_receive(change)]
        if watch.in_fragment:
            must_receive = [change for change in must_receive if change.revision < watch.last or self._was_sent(watch, change)]
        if (
            watch.events and must_receive and watch.events[0].revision != must_receive[0].revision
        ):  # within one revision the order is the transaction's
            text = f"{watch.name} from {watch.first}: first {_at(watch.events[0])}, but {_at(must_receive[0])} in the log"
            self._report("resumable", text)
        by_place = {(change.revision, change.key): change for change in must_receive}
        for event in watch.events:
            self._message = watch.messages[event.revision]
            change = by_place.pop((event.revision, event.key), None)
            if change is None:
                self._report("reliable", f"{watch.name}: {event.type} of {event.key!r} at {event.revision} is not in the log")
            else:
                self._compare_event(watch, event, change)
        for change in by_place.values():
            self._message = next(message for revision, message in watch.messages.items() if revision >= change.revision)
            name = "lease delete" if change.by_lease else "reliable"
            self._report(name, f"{watch.name} reached {watch.last} without {change.key!r} at {change.revision}")

    @staticmethod
    def _was_sent(watch: WatchRecord, change: Change) -> bool:
        return any((event.revision, event.key) == (change.revision, change.key) for event in watch.events)

    def _compacted_start(self, watch: WatchRecord) -> None:
        """A watch must be rejected if its start was compacted before it was created."""
        created = watch.created or 0
        compacted_before = max((c.compacted for c in self._replay.compactions if c.revision < created), default=0)
        if 0 < watch.start < compacted_before and (watch.events or not watch.cancelled) and (watch.events or watch.progress):
            self._report("compacted start", f"{watch.name} from {watch.start}, below {compacted_before}, was accepted")

    def _compare_event(self, watch: WatchRecord, event: ReceivedEvent, change: Change) -> None:
        """Compares an event with its entry in the log."""
        if (event.type == DELETE) != (change.row is None):
            self._report(
                "reliable", f"{watch.name}: {event.type} of {event.key!r} at {event.revision} has the other type in the log"
            )
            return
        if change.row is not None:
            if (event.row.create == event.row.mod) != change.is_create:
                self._report("is_create", f"{watch.name}: {event.key!r} at {event.revision}, created at {event.row.create}")
            elif event.row != change.row:
                self._report("reliable", f"{watch.name}: {event.row} instead of {change.row}")
        compacted = self._compacted_by(event.revision)
        if event.previous != change.previous and not (event.previous is None and (compacted or not watch.prev_kv)):
            self._report(
                "prev_kv",
                f"{watch.name}: {event.key!r} at {event.revision} has the previous value {event.previous} instead of {change.previous}",
            )

    def _compacted_by(self, revision: int) -> bool:
        return bool(self._replay.gaps) or any(each.compacted >= revision - 1 for each in self._replay.compactions)


def _parse_event(fields: tuple[Any, ...]) -> ReceivedEvent:
    kind, key, value, create, mod, version, lease, previous = fields
    if kind not in {PUT, DELETE}:
        raise ValueError(f"type {kind!r}")
    row = Row(key, value or "", int(create), int(mod), int(version), int(lease))
    return ReceivedEvent(kind, row, None if previous is None else Row(*previous))


def _at(event: ReceivedEvent | Change) -> str:
    return f"{event.key!r} at {event.revision}"
