r"""Sends applied changes to the watchers of a node.

    applied entry --add--> events of this turn --publish--> synced groups: encoded once, sent to each stream
                                               \--> in history, where catch-up scans find them for groups that are behind

A watcher group either gets events as they are applied or reads them from history, never both. It changes between the two only
at `revision`, up to which synced groups have got everything. So there is no gap and no duplicate.

`revision` equals the store's whenever the event loop is idle, except while a snapshot is installed. In the middle of a turn it
is behind, because applied changes are not sent yet. Memory is limited: a stream that does not read its responses is sent
nothing more until it does, and then from history.

If the unread responses of all streams together exceed a limit (raftkv.server.watch.backlog_limit), this applies to every stream
that has any, and streams without get events from history as soon as there is room. If no stream reads anything for a second,
the ones with the largest backlogs are ended, so that clients that do not read cannot block those that do.

When history is compacted, synced watchers that want progress notifications get one, whatever the interval is. A client that
loses its node resumes from the last revision that it was notified of, and would otherwise request compacted changes although
none of them was in its range.

After a change of users, roles or quotas, all watches are checked again, some in each turn. A group that has events before that is checked
first, so it gets none that its user may no longer read.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from random import Random
from typing import Any

from sortedcontainers import SortedDict

from raftkv.pb.rpc import WatchCreateRequest
from raftkv.server.reply import Reply
from raftkv.server.state.mvcc import Event, MvccStore
from raftkv.server.state.mvcc.events import EventSelector
from raftkv.server.threshold import Threshold
from raftkv.server.watch.backlog_limit import BacklogLimit
from raftkv.server.watch.catch_up import CatchUp
from raftkv.server.watch.encoding import MAX_SEND_BYTES, batches, bodies, event_piece
from raftkv.server.watch.recent_events import RecentEvents, events_bytes
from raftkv.server.watch.synced_groups import SyncedGroups, SyncedIndex
from raftkv.server.watch.watcher_group import BEHIND, GroupState, StreamCallbacks, Subscriber, WatcherGroup

MAX_BACKLOG_BYTES: Threshold = 64 * 1024
"""Unread bytes of a stream beyond which it is sent nothing more. A slow client then gets larger responses, which cost both
sides less than many small ones.
"""
MAX_CATCHING_UP: Threshold = 512
"""Watcher groups that catch up together."""
CATCH_UP_REVISIONS: Threshold = 15_000
"""Revisions that one scan reads for them."""
MAX_EXAMINED: Threshold = 4 * MAX_CATCHING_UP
"""Queued groups that are examined to find those that can catch up together."""
MAX_NOTIFIED: Threshold = 1000
"""Watchers that get progress notifications at once."""
MAX_RECHECKED: Threshold = 200
"""Watches whose permissions and quotas are checked at once, in about a millisecond."""
BACKLOG_POLL_INTERVAL_S = 0.05
"""How often the backlogs are checked while they exceed the limit."""
MAX_IDLE_POLLS = 20
"""Checks without any progress after which the streams with the largest backlogs are ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HubDependencies:
    """The dependencies of a hub."""

    store: MvccStore
    loop: AbstractEventLoop
    rng: Random
    head: Callable[[int], bytes]
    """Encodes the header field of a response at a revision."""
    slices: Callable[[Callable[[], Any], Reply[Any]], None]
    """Runs a generator in slices, and sets the result of the reply at its end."""
    failed: Callable[[BaseException], None]
    """Called if history cannot be read: the node must stop."""


_NOT_WAITING = frozenset({GroupState.SYNCED, GroupState.REMOVED})
"""States in which a group needs nothing to be synced."""


class Hub:
    """All watches of a node."""

    def __init__(self, dependencies: HubDependencies, *, fragment_bytes: int = 2 * 1024 * 1024) -> None:
        self._store = dependencies.store
        self.head = dependencies.head
        self._slices = dependencies.slices
        self._failed = dependencies.failed
        self.loop = dependencies.loop
        self.rng = dependencies.rng
        self.fragment_bytes = fragment_bytes
        """The size above which a response is sent in fragments, if the client wants that."""
        self.revision = self._store.revision
        """Synced groups have got everything up to here."""
        self.streams: dict[Subscriber, StreamCallbacks] = {}
        """The open streams. Each adds and removes itself."""
        self.rule_changes = 0
        """Counts the changes of users, roles and quotas."""
        self._rechecks: Iterator[None] | None = None
        self.watchers = 0
        self.watchers_bytes = 0
        """The size of their requests, which they keep."""
        self._previous_watchers = 0
        """Those that request previous KeyValues."""
        self._store.needs_previous = False
        self.slow_watchers = 0
        self.events_sent = 0
        self.abandoned_streams = 0
        """Streams that were ended because of their backlog."""
        self._recent = RecentEvents(self.revision)
        self._pending: list[Event] = []
        self._skipped_events = False
        """Whether events of this turn were skipped because there were no watchers."""
        self._compacted = self._store.compact_revision
        """The compaction revision that watchers have been notified of, or are being notified of."""
        self._notified: Iterator[SyncedGroups] = iter(())
        """The groups that are still to be notified of a compaction."""
        self._synced = SyncedIndex(self.rng)
        self._queue: OrderedDict[WatcherGroup, None] = OrderedDict()
        """Groups that wait for a catch-up scan."""
        self._future: SortedDict[int, dict[WatcherGroup, None]] = SortedDict()
        """Groups that start at a later revision, by that revision."""
        self._catch_up: CatchUp | None = None
        self._paused = False
        """Whether a snapshot is being installed."""
        self.backlog_limit = BacklogLimit()
        """Limits the unread responses of all streams together."""
        self._backlog_timer: TimerHandle | None = None
        self._idle_polls = 0

    @property
    def pending_events(self) -> int:
        """Events that were read from history and are not sent yet."""
        return 0 if self._catch_up is None else self._catch_up.pending_events

    # --- changes of the store ------------------------------------------------------------------------------------------

    def add(self, events: Sequence[Event]) -> None:
        """Adds the events of an applied entry."""
        if self.watchers:
            self._pending += events
        else:
            self._skipped_events = True

    def publish(self) -> None:
        """Sends the events of this turn. Clients that get them can read the new state."""
        if self._store.compact_revision != self._compacted:
            self._compacted = self._store.compact_revision
            self.loop.call_later(0, self._begin_notifying)
        revision = self._store.revision
        if revision == self.revision:
            return
        events, self._pending = self._pending, []
        before, self.revision = self.revision, revision
        size = events_bytes(events)
        if self._skipped_events:
            self._skipped_events = False
            self._recent.restart(revision)
        elif events:
            self._recent.add(events, size)
        if events:
            self._send(events, size, before)
        if self._future:
            self._schedule_reached()

    def _begin_notifying(self) -> None:
        self._notified = iter(list(self._synced.by_filter.values()))
        self._notify_some()

    def _notify_some(self) -> None:
        """Sends progress notifications to the watchers of some groups. The others follow in later turns, because there may be a
        million.
        """
        head = self.head(self.revision)
        count = 0
        for synced in self._notified:
            for subscriber, group in synced.groups.items():
                if group.state is GroupState.SYNCED and not self.full(subscriber):
                    group.notify(head)
                count += len(group.watchers)
            if count >= MAX_NOTIFIED:
                self.loop.call_later(0, self._notify_some)
                return

    def hold(self) -> None:
        """Called before a snapshot replaces the store: stops reading its history."""
        self._paused = True
        catch_up, self._catch_up = self._catch_up, None
        if catch_up is not None:
            catch_up.stop()

    def resume(self) -> None:
        """Called after a snapshot has replaced the store. Synced groups read the changes in between from its history."""
        self._paused = False
        self._pending.clear()
        before, self.revision = self.revision, self._store.revision
        self._recent.restart(self.revision)
        if before != self.revision:
            self._unsync_all(before)
            self._schedule_reached()
        self._start_catch_up()

    # --- changes of users, roles and quotas ------------------------------------------------------------------------------

    def recheck(self) -> None:
        """Cancels the watches that are no longer permitted, and counts the others for their quotas."""
        self.rule_changes += 1
        if self._rechecks is None:
            self._rechecks = self._recheck_all()
            self._recheck_some()

    def authorize(self, group: WatcherGroup) -> bool:
        """Returns whether a group may get events. If not, its watches are cancelled."""
        if group.authorized_at != self.rule_changes:
            self.streams[group.subscriber].authorize(group)
        return group.authorized_at == self.rule_changes

    def _recheck_all(self) -> Iterator[None]:
        """A further change starts no new pass until this one has ended, because the last watches might never be reached."""
        checked = 0
        while checked != self.rule_changes:
            checked = self.rule_changes
            for stream in list(self.streams.values()):
                yield from stream.recheck()
                yield

    def _recheck_some(self) -> None:
        assert self._rechecks is not None
        if len(list(islice(self._rechecks, MAX_RECHECKED))) == MAX_RECHECKED:
            self.loop.call_later(0, self._recheck_some)
        else:
            self._rechecks = None

    # --- watcher groups -------------------------------------------------------------------------------------------------

    def count_watcher(self, change: int, request: WatchCreateRequest) -> None:
        """Called with 1 before a new watcher is scheduled, and with -1 at its end."""
        self.watchers += change
        self.watchers_bytes += change * request.ByteSize()
        assert self.watchers >= 0, "a watcher ends once"
        if request.prev_kv:
            if not self._previous_watchers:  # the events so far may lack what it needs
                self._recent.restart(self._store.revision)
            self._previous_watchers += change
            self._store.needs_previous = self._previous_watchers > 0

    def full(self, subscriber: Subscriber) -> bool:
        """Returns whether a stream has too many unread responses."""
        backlog = subscriber.sink.backlog
        return backlog > MAX_BACKLOG_BYTES or (backlog > 0 and self.backlog_limit.exceeded)

    def schedule(self, group: WatcherGroup) -> None:
        """Schedules a group according to its position: a new one, or one that has caught up with a part of history."""
        in_a_turn = self._store.revision != self.revision  # events may have been applied that were not sent yet
        if group.position < self.revision or (in_a_turn and group.position == self.revision):
            self._queue[group] = None
            self.set_state(group, GroupState.QUEUED)
            self._start_catch_up()
        elif group.position > self.revision:
            self._future.setdefault(group.position, {})[group] = None
            self.set_state(group, GroupState.FUTURE)
        else:
            self._sync(group)

    def remove(self, group: WatcherGroup) -> None:
        """Removes a group without watchers."""
        match group.state:
            case GroupState.SYNCED:
                self._synced.remove(group)
            case GroupState.QUEUED:
                del self._queue[group]
            case GroupState.BLOCKED:
                del group.subscriber.blocked[group]
            case GroupState.FUTURE:
                self._leave_future(group)
            case _:
                pass  # the scan will skip it
        self.set_state(group, GroupState.REMOVED)

    def drained(self, subscriber: Subscriber) -> None:
        """Called when a stream has read its responses: schedules its groups."""
        blocked, subscriber.blocked = subscriber.blocked, {}
        for group in blocked:
            self.schedule(group)

    def block(self, group: WatcherGroup) -> None:
        """Makes a group wait until its stream has read its responses. A synced group must have been unsynced before."""
        group.subscriber.blocked[group] = None
        self.set_state(group, GroupState.BLOCKED)

    def set_state(self, group: WatcherGroup, state: GroupState) -> None:
        """Sets the state of a group, and updates the counters."""
        old, group.state = group.state, state
        subscriber = group.subscriber
        subscriber.unsynced += (old in _NOT_WAITING) - (state in _NOT_WAITING)
        assert subscriber.unsynced >= 0, "each group is counted once"
        self.slow_watchers += ((state in BEHIND) - (old in BEHIND)) * len(group.watchers)

    def watcher_removed(self, group: WatcherGroup) -> None:
        """Called when one watcher of a group is removed, and others remain."""
        self.slow_watchers -= group.state in BEHIND

    def _sync(self, group: WatcherGroup) -> None:
        groups = self._synced.groups_of(group.watch_filter)
        present = groups.get(group.subscriber)
        if present is None:
            groups[group.subscriber] = group
            self.set_state(group, GroupState.SYNCED)
        else:
            self.set_state(group, GroupState.REMOVED)
            present.merge(group)
        if not group.subscriber.unsynced:
            self.streams[group.subscriber].caught_up()

    def _leave_future(self, group: WatcherGroup) -> None:
        groups = self._future[group.position]
        del groups[group]
        if not groups:
            del self._future[group.position]

    def _schedule_reached(self) -> None:
        """Schedules the groups whose start revision has been reached."""
        while self._future and self._future.peekitem(0)[0] <= self.revision:
            for group in self._future.popitem(0)[1]:
                self.schedule(group)

    # --- synced groups --------------------------------------------------------------------------------------------------

    def _send(self, events: list[Event], size: int, before: int) -> None:
        """Sends events to the matching groups whose streams have room. The others read them from history, after revision `before`."""
        pieces: dict[tuple[int, bool], bytes] = {}
        head = self.head(self.revision)
        for synced in self._synced.assign(events, size):
            if not synced.events or self.backlog_limit.exceeded:
                synced.events = []
                self._fall_behind(list(synced.groups.values()), before)
                continue
            encoded = []
            for number in synced.events:
                event, place = events[number], (number, synced.watch_filter.previous)
                piece = pieces.get(place)
                if piece is None:
                    piece = pieces[place] = event_piece(event, previous=synced.watch_filter.previous)
                encoded.append((event.revision, piece))
            synced.events = []
            self._send_to_synced(synced, encoded, head, before)

    def _send_to_synced(self, synced: SyncedGroups, encoded: list[tuple[int, bytes]], head: bytes, before: int) -> None:
        fragment_bytes = self.fragment_bytes if synced.watch_filter.fragment else 0
        messages = [body for batch in batches(encoded) for body in bodies(head, batch, fragment_bytes)]
        size = sum([len(body) for body in messages])
        late: list[WatcherGroup] = []
        for subscriber, group in list(synced.groups.items()):
            if not self.authorize(group):
                continue
            cost = size * len(group.watchers)
            if cost > MAX_SEND_BYTES or self.full(subscriber) or self.backlog_limit.exceeded:
                late.append(group)
                continue
            for body in messages:
                group.send(body)
            self.backlog_limit.record_sent(subscriber, cost)
            self.events_sent += len(encoded) * len(group.watchers)
        if late:
            self._fall_behind(late, before)

    def _fall_behind(self, groups: list[WatcherGroup], before: int) -> None:
        """Makes synced groups read from history, after revision `before`."""
        for group in groups:
            self._synced.remove(group)
            group.position = before
            if self.full(group.subscriber):
                self.block(group)
            else:
                self.schedule(group)  # too much for the stream, or for all of them, at once: history is sent in parts

    def _unsync_all(self, before: int) -> None:
        """Makes all synced groups read from history, after revision `before`."""
        all_synced, self._synced = self._synced, SyncedIndex(self.rng)
        for synced in all_synced.by_filter.values():
            for group in synced.groups.values():
                group.position = before
                self.schedule(group)

    # --- history --------------------------------------------------------------------------------------------------

    def history(
        self, first: int, last: int, selector: EventSelector, wanted_bytes: Callable[[], int]
    ) -> Generator[list[Event]]:
        """Returns the events of revisions `first` to `last`, in slices."""
        if first > self._recent.begin:
            return self._recent.between(first, last, self._store.compact_revision)
        return self._store.changes(first, last, selector=selector, wanted_bytes=wanted_bytes)

    def _start_catch_up(self) -> None:
        """Starts a catch-up scan for some of the waiting groups, unless one is running."""
        if self._paused or self._catch_up is not None or not self._queue:
            return
        if self.backlog_limit.exceeded:
            self._schedule_backlog_poll()
            return
        groups = self._next_groups()
        if not groups:  # all that were examined are compacted or blocked
            self.loop.call_later(0, self._start_catch_up)
            return
        reply: Reply[None] = Reply()
        catch_up = self._catch_up = CatchUp(self, self._store, groups, reply, revisions=CATCH_UP_REVISIONS)
        reply.add_done_callback(self._on_caught_up)
        self._slices(lambda: catch_up.scan, reply)

    def _next_groups(self) -> list[WatcherGroup]:
        """Returns the group that has waited longest, and others that need the same part of history."""
        chosen: list[WatcherGroup] = []
        first = 0
        for group in list(islice(self._queue, MAX_EXAMINED)):
            if group.position + 1 < self._store.compact_revision:
                self.streams[group.subscriber].compacted(group, self._store.compact_revision)
                continue
            if self.full(group.subscriber):  # its events would be read in vain
                del self._queue[group]
                self.block(group)
                continue
            if not chosen:
                first = group.position
            if first <= group.position < first + CATCH_UP_REVISIONS:
                chosen.append(group)
                if len(chosen) == MAX_CATCHING_UP:
                    break
        for group in chosen:
            del self._queue[group]
            self.set_state(group, GroupState.CATCHING_UP)
        return chosen

    def _on_caught_up(self, reply: Reply[None]) -> None:
        self._catch_up = None
        error = reply.exception()
        if error is not None:
            self._failed(error)
            return
        self._start_catch_up()

    # --- backlog limit --------------------------------------------------------------------------------------------------

    def _schedule_backlog_poll(self) -> None:
        if self._backlog_timer is None:
            self._backlog_timer = self.loop.call_later(BACKLOG_POLL_INTERVAL_S, self._poll_backlog)

    def _poll_backlog(self) -> None:
        """Resumes catching up if the backlogs have shrunk enough. Ends streams if nothing has been read for long."""
        self._backlog_timer = None
        before = self.backlog_limit.backlog_bytes
        self.backlog_limit.count()
        if self.backlog_limit.exceeded:
            self._idle_polls = self._idle_polls + 1 if self.backlog_limit.backlog_bytes >= before else 0
            if self._idle_polls >= MAX_IDLE_POLLS:
                self._idle_polls = 0
                self._abandon_largest()
        self._start_catch_up()

    def _abandon_largest(self) -> None:
        """Ends the streams with the largest backlogs, until there is some room."""
        for subscriber in self.backlog_limit.largest():
            self.abandoned_streams += 1
            subscriber.sink.abandon()
        self.backlog_limit.count()
