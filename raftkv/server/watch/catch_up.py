"""Sends events from history to watchers that are behind: one scan for all that need the same part.

    watcher groups with the same filter and position -> catch-up group
    history --event--> catch-up groups whose filter matches and whose position is before it --whole revisions--> a response to
    each watcher group

A scan runs in slices. It does not contain events that are applied meanwhile: groups that are still behind at its end wait for
the next scan, which is shorter. The last one ends in the turn in which it began, so all groups catch up.

A scan reads a value only for groups that still take part and have not got it. A group leaves when its stream is full, and the
scan ends when all groups whose positions it has passed have left. So a client that reads slowly costs no more than a fast one.

History is cheaper to read in large windows (raftkv.server.state.mvcc.events), and what is read must be sent before the scan ends. So while
memory is ample, a scan for few groups sends each of them several responses of small values at once.
"""

from bisect import bisect_right
from collections.abc import Callable, Generator
from random import Random
from typing import Final, Protocol

from raftkv.server.reply import Reply
from raftkv.server.state.mvcc import Event, MvccStore
from raftkv.server.state.mvcc.events import LARGE_VERSION_BYTES, EventSelector
from raftkv.server.state.mvcc.layout import bounds
from raftkv.server.threshold import Threshold
from raftkv.server.watch.backlog_limit import BacklogLimit
from raftkv.server.watch.encoding import MAX_RESPONSE_BYTES, MAX_SEND_BYTES, batches, bodies, event_piece
from raftkv.server.watch.watch_filter import FilterIndex, WatchFilter
from raftkv.server.watch.watcher_group import GroupState, Subscriber, WatcherGroup

MAX_COLLECTED_BYTES: Threshold = 8 * 1024 * 1024
"""Events that one scan collects for all groups together. Beyond this they are sent at the end of the revision."""
SLICE_MATCHES: Threshold = 5000
"""Pairs of an event and a catch-up group in one slice."""
SLICE_BYTES: Threshold = 2 * 1024 * 1024
"""Bytes that one slice encodes or sends."""

_bisect_right: Final = bisect_right
"""Compiled code would look up an imported name for each call."""


class CatchUpHub(Protocol):
    """The interface of the hub for a scan."""

    rng: Random
    revision: int
    fragment_bytes: int
    events_sent: int
    backlog_limit: BacklogLimit

    def head(self, revision: int, /) -> bytes: ...
    def history(
        self, first: int, last: int, selector: EventSelector, wanted_bytes: Callable[[], int], /
    ) -> Generator[list[Event]]: ...
    def authorize(self, group: WatcherGroup) -> bool: ...
    def full(self, subscriber: Subscriber) -> bool: ...
    def block(self, group: WatcherGroup) -> None: ...
    def schedule(self, group: WatcherGroup) -> None: ...


class CatchUpGroup:
    """Watcher groups that get the same responses in this scan.

    Invariant: all of them have got everything up to `position`, and `pieces` are the events after it.
    """

    __slots__ = ("groups", "is_unfiltered", "pieces", "position", "send_at_bytes", "size", "watch_filter")

    def __init__(self, watch_filter: WatchFilter, position: int, *, send_at_bytes: int) -> None:
        self.watch_filter = watch_filter
        self.is_unfiltered = not watch_filter.no_put and not watch_filter.no_delete
        """Saves the call of `takes`, which is interpreted also in the compiled build."""
        self.position = position
        self.groups: list[WatcherGroup] = []
        self.pieces: list[tuple[int, bytes]] = []
        """Revisions and encoded events."""
        self.size = 0
        self.send_at_bytes = send_at_bytes
        """Size of `pieces` from which they are sent. The more watchers a stream has, the smaller, because each gets a copy."""

    def takes(self, event: Event) -> bool:
        return self.is_unfiltered or self.watch_filter.takes(event)

    def is_send_due(self) -> bool:
        """Large values are not read ahead, so collecting more than one response of them would only cost memory."""
        if self.size >= self.send_at_bytes:
            return True
        return self.size >= MAX_RESPONSE_BYTES and self.size >= len(self.pieces) * LARGE_VERSION_BYTES


class CatchUp:
    """One scan through history."""

    def __init__(
        self, hub: CatchUpHub, store: MvccStore, groups: list[WatcherGroup], reply: Reply[None], *, revisions: int
    ) -> None:
        """`reply` gets its result at the end of the scan, which reads at most `revisions` revisions."""
        self._hub = hub
        self._store = store
        self._reply = reply
        self._catch_up_groups: dict[tuple[WatchFilter, int], CatchUpGroup] = {}
        self._index: FilterIndex[CatchUpGroup] = FilterIndex(hub.rng)
        """The catch-up groups that have watcher groups."""
        self._revision = 0
        self._send_due = False
        """Whether the collected events are sent at the end of this revision."""
        self._room: dict[Subscriber, int] = {}
        """While they are sent: the bytes that streams may still get, although they are full by now."""
        self._collected_bytes = 0
        """The size of the collected events, each counted once."""
        self._slice_matches = self._slice_bytes = 0
        self._first = min(group.position for group in groups) + 1
        self._last = self._first - 1 + revisions
        share_bytes = MAX_COLLECTED_BYTES // len(groups) if hub.backlog_limit.has_ample_room() else 0
        for group in groups:
            self._join(group, max(MAX_RESPONSE_BYTES, share_bytes))
        ends = {end for group in groups for end in bounds(group.watch_filter.key, group.watch_filter.range_end)}
        self._bounds: list[bytes] = sorted([end for end in ends if end is not None])
        self._matches: dict[int, list[CatchUpGroup]] = {}
        """All keys between two adjacent bounds match the same groups, so the index is searched once for them."""
        self.scan = self._scan()
        """The scan, to be run to its end or ended with `stop`."""

    @property
    def pending_events(self) -> int:
        """Events that were read from history and are not sent yet."""
        return sum([len(catch_up_group.pieces) for catch_up_group in self._catch_up_groups.values()])

    def stop(self) -> None:
        """Ends the scan early. All groups wait again."""
        self._reply.cancel()
        self.scan.close()
        self._return_groups()

    def _join(self, group: WatcherGroup, send_at_bytes: int) -> None:
        place = (group.watch_filter, group.position)
        catch_up_group = self._catch_up_groups.get(place)
        if catch_up_group is None:
            catch_up_group = self._catch_up_groups[place] = CatchUpGroup(*place, send_at_bytes=send_at_bytes)
            self._index.add(group.watch_filter, catch_up_group)
        catch_up_group.groups.append(group)
        catch_up_group.send_at_bytes = min(catch_up_group.send_at_bytes, MAX_SEND_BYTES // len(group.watchers))

    def _scan(self) -> Generator[None]:
        last = min(self._last, self._store.revision)
        if self._first < self._store.compact_revision:
            self._return_groups()  # compacted since the scan was scheduled: the hub cancels the affected watches
            return
        changes = self._hub.history(self._first, last, self._selector, self._wanted_bytes)
        try:
            yield from self._read(changes, last)
        finally:
            changes.close()
        self._return_groups()

    def _read(self, changes: Generator[list[Event]], last: int) -> Generator[None]:
        for events in changes:
            for event in events:
                if event.revision != self._revision:
                    if self._send_due:
                        yield from self._send_all(self._revision)
                        self._drop_full()
                        if not self._is_needed(event.revision):
                            return
                    self._revision = event.revision
                self._add(event)
                if self._slice_is_over():
                    yield
            yield
        yield from self._send_all(last)

    def _slice_is_over(self) -> bool:
        if self._slice_matches < SLICE_MATCHES and self._slice_bytes < SLICE_BYTES:
            return False
        self._slice_matches = self._slice_bytes = 0
        return True

    def _is_needed(self, revision: int) -> bool:
        """Returns whether a group still takes part and has not got this revision."""
        return any(each.position < revision for each in self._catch_up_groups.values())

    def _match(self, key: bytes) -> list[CatchUpGroup]:
        at = _bisect_right(self._bounds, key)
        found = self._matches.get(at)
        if found is None:
            found = self._matches[at] = list(self._index.match(key))
        return found

    def _selector(self, key: bytes, revision: int) -> bool | None:
        """Returns whether any watcher needs the previous KeyValue; None if no watcher needs the event."""
        needed = None
        for catch_up_group in self._match(key):
            if revision > catch_up_group.position:
                if catch_up_group.watch_filter.previous:
                    return True
                needed = False
        return needed

    def _wanted_bytes(self) -> int:
        """Returns the size of the KeyValues that are read before the next events are sent, which may end the scan."""
        wanted, copies = MAX_COLLECTED_BYTES - self._collected_bytes, 1
        for catch_up_group in self._catch_up_groups.values():
            wanted = min(wanted, catch_up_group.send_at_bytes - catch_up_group.size)
            if catch_up_group.watch_filter.previous:
                copies = 2
        return max(0, wanted) // copies

    def _add(self, event: Event) -> None:
        plain = with_previous = b""
        for catch_up_group in self._match(event.key):
            self._slice_matches += 1
            if event.revision > catch_up_group.position and catch_up_group.takes(event):
                previous = catch_up_group.watch_filter.previous
                piece = with_previous if previous else plain
                if not piece:
                    piece = event_piece(event, previous=previous)
                    if previous:
                        with_previous = piece
                    else:
                        plain = piece
                    self._collected_bytes += len(piece)
                    self._slice_bytes += len(piece)
                catch_up_group.pieces.append((event.revision, piece))
                catch_up_group.size += len(piece)
                if catch_up_group.is_send_due() or self._collected_bytes >= MAX_COLLECTED_BYTES:
                    self._send_due = True

    def _send_all(self, position: int) -> Generator[None]:
        """Sends everything that is collected. If only the first group of a stream were sent its events, the stream would be full, and
        those of its other groups would be read again and again.
        """
        self._send_due, self._collected_bytes = False, 0
        for catch_up_group in self._catch_up_groups.values():
            self._send(catch_up_group, position)
            if self._slice_is_over():
                yield
        self._room.clear()

    def _drop_full(self) -> None:
        """Blocks the groups whose streams have no room now, so that their next events are not read in vain."""
        for place, catch_up_group in list(self._catch_up_groups.items()):
            for group in catch_up_group.groups:
                if group.state is GroupState.CATCHING_UP and self._hub.full(group.subscriber):
                    group.position = catch_up_group.position
                    self._hub.block(group)
            catch_up_group.groups = [group for group in catch_up_group.groups if group.state is GroupState.CATCHING_UP]
            if not catch_up_group.groups:
                assert not catch_up_group.pieces, "everything collected was sent"
                del self._catch_up_groups[place]
                self._index.remove(catch_up_group.watch_filter, catch_up_group)
                self._matches.clear()

    def _send(self, catch_up_group: CatchUpGroup, position: int) -> None:
        """Sends the collected events, which end with revision `position`, to the streams that have room."""
        hub, count = self._hub, len(catch_up_group.pieces)
        remaining = [group for group in catch_up_group.groups if group.state is GroupState.CATCHING_UP]
        if count:
            fragment_bytes = hub.fragment_bytes if catch_up_group.watch_filter.fragment else 0
            head = hub.head(hub.revision)
            messages = [body for batch in batches(catch_up_group.pieces) for body in bodies(head, batch, fragment_bytes)]
            self._slice_bytes += catch_up_group.size * len(remaining)
            catch_up_group.pieces, catch_up_group.size = [], 0
            remaining = [group for group in remaining if self._send_to(group, messages, count, catch_up_group.position)]
        catch_up_group.groups = remaining
        catch_up_group.position = max(catch_up_group.position, position)

    def _send_to(self, group: WatcherGroup, messages: list[bytes], count: int, position: int) -> bool:
        """Returns whether the stream was sent the messages."""
        if not self._hub.authorize(group):
            return False
        room = self._room.get(group.subscriber, 0)
        if room <= 0 and self._hub.full(group.subscriber):
            group.position = position
            self._hub.block(group)
            return False
        if self._hub.backlog_limit.exceeded:
            group.position = position
            self._hub.schedule(group)
            return False
        for body in messages:
            group.send(body)
        size = sum(map(len, messages)) * len(group.watchers)
        self._room[group.subscriber] = (room if room > 0 else MAX_SEND_BYTES) - size
        self._hub.backlog_limit.record_sent(group.subscriber, size)
        self._hub.events_sent += count * len(group.watchers)
        return True

    def _return_groups(self) -> None:
        """Schedules the groups again, each from the position that it has reached."""
        for catch_up_group in self._catch_up_groups.values():
            for group in catch_up_group.groups:
                if group.state is GroupState.CATCHING_UP:
                    group.position = catch_up_group.position
                    self._hub.schedule(group)
        self._catch_up_groups.clear()
