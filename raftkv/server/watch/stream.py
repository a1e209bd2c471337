"""One watch stream: handles the client's requests with etcd's responses (server/etcdserver/api/v3rpc/watch.go).

create   -> created, before any event of this id; or created and canceled, without an id
cancel   -> canceled, and nothing more of this id; an unknown id is ignored
progress -> a response without events and with id -1, as soon as all watches of the stream are synced
"""

from asyncio import TimerHandle
from collections.abc import Callable, Iterator
from typing import Protocol

from raftkv.pb.rpc import WatchCreateRequest
from raftkv.server.watch import encoding
from raftkv.server.watch.hub import Hub
from raftkv.server.watch.watch_filter import WatchFilter
from raftkv.server.watch.watcher_group import GroupState, ResponseSink, Subscriber, Watcher, WatcherGroup

MAX_WATCHERS = 1_000_000
"""Limit for one node. Each watcher needs about a kilobyte."""
MAX_WATCHERS_BYTES = 256 * 1024 * 1024
"""Limit for the requests of all watchers of one node, because a key may have a megabyte."""
PROGRESS_JITTER = 0.1
"""Fraction by which the interval varies, so that streams that were opened together do not notify together."""
NO_ID = -1
ALL = b"\0"

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
TOO_MANY = "etcdserver: too many requests"


class WatchObserver(Protocol):
    """Counts the watches of a stream."""

    def count(self, watch_id: int, request: WatchCreateRequest) -> None:
        """Called when a watch is created, and again after users, roles or quotas have changed."""
        ...

    def ended(self, watch_id: int) -> None:
        """A watch has ended."""
        ...


def _never_denied(_request: WatchCreateRequest) -> str:
    return ""


class WatchStream:
    """The watches of one stream. Call `close` at its end."""

    def __init__(
        self,
        hub: Hub,
        sink: ResponseSink,
        progress_interval_s: float,
        observer: WatchObserver | None = None,
        lost_permission: Callable[[WatchCreateRequest], str] = _never_denied,
    ) -> None:
        """`lost_permission` returns why an open watch is no longer permitted, or an empty string."""
        self._hub = hub
        self._lost_permission = lost_permission
        self._observer = observer
        self._sink = sink
        self._subscriber = Subscriber(sink)
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        self._progress_requested = False
        self._interval_s = progress_interval_s * (1 + PROGRESS_JITTER * hub.rng.random())
        self._notifier: TimerHandle | None = None
        hub.streams[self._subscriber] = self

    # --- requests -------------------------------------------------------------------------------------------------

    def create(self, request: WatchCreateRequest, denied: str = "") -> None:
        """Creates a watch. Rejects an invalid request, and one that is `denied` for this reason."""
        hub = self._hub
        reason = self._rejection_reason(request, denied)
        if reason:
            self._sink.send(encoding.rejected(hub.head(hub.revision), reason))
            return
        watch_id = request.watch_id or self._free_id()
        start = request.start_revision or hub.revision + 1
        group = WatcherGroup(self._subscriber, _watch_filter(request), start - 1, hub.rule_changes)
        watcher = self._watchers[watch_id] = Watcher(watch_id, request, group)
        group.add(watcher)
        hub.count_watcher(1, request)
        if self._observer is not None:
            self._observer.count(watch_id, request)
        self._sink.send(encoding.created(hub.head(hub.revision), watch_id))
        if request.progress_notify and self._notifier is None:
            self._notifier = hub.loop.call_later(self._interval_s, self._notify)
        hub.schedule(group)

    def cancel(self, watch_id: int, reason: str = "") -> None:
        """Ends a watch."""
        watcher = self._watchers.get(watch_id)
        if watcher is not None:
            self._remove(watcher)
            self._sink.send(encoding.cancelled(self._hub.head(self._hub.revision), watch_id, reason=reason))

    def progress(self) -> None:
        """Responds when all watches are synced, after their events. Etcd 3.5.1 always responds, later versions at once or
        never.
        """
        if self._watchers:
            self._progress_requested = True
            if not self._subscriber.unsynced:
                self.caught_up()

    def drained(self) -> None:
        """The client has read its responses."""
        self._hub.drained(self._subscriber)

    @property
    def full(self) -> bool:
        """Whether the client should read responses before it sends more requests."""
        return self._hub.full(self._subscriber)

    def close(self) -> None:
        """The stream has ended."""
        if self._notifier is not None:
            self._notifier.cancel()
        for watcher in self._watchers.values():
            if watcher.group.state is not GroupState.REMOVED:
                self._hub.remove(watcher.group)
            self._hub.count_watcher(-1, watcher.request)
            if self._observer is not None:
                self._observer.ended(watcher.id)
            watcher.group.remove(watcher)
        self._hub.backlog_limit.forget(self._subscriber)
        self._watchers.clear()
        self._hub.streams.pop(self._subscriber, None)
        self._lost_permission = _never_denied  # a method of the stream's owner would form a reference cycle

    # --- calls of the hub, as StreamCallbacks ---------------------------------------------------------------------------

    def caught_up(self) -> None:
        if self._progress_requested and self._watchers:
            self._progress_requested = False
            self._sink.send(self._hub.head(self._hub.revision) + encoding.tail(NO_ID))

    def compacted(self, group: WatcherGroup, compact_revision: int) -> None:
        head = self._hub.head(self._hub.revision)
        for watcher in list(group.watchers.values()):
            self._remove(watcher)
            self._sink.send(encoding.cancelled(head, watcher.id, compact_revision=compact_revision))

    def authorize(self, group: WatcherGroup) -> None:
        for watcher in list(group.watchers.values()):
            if self._keep_if_permitted(watcher):
                return

    def recheck(self) -> Iterator[None]:
        for watcher in list(self._watchers.values()):
            is_open = self._watchers.get(watcher.id) is watcher
            if is_open and self._keep_if_permitted(watcher) and self._observer is not None:
                self._observer.count(watcher.id, watcher.request)
            yield

    def _keep_if_permitted(self, watcher: Watcher) -> bool:
        """Returns False if the watch was cancelled."""
        reason = self._lost_permission(watcher.request)
        if reason:
            self.cancel(watcher.id, reason)
        else:
            watcher.group.authorized_at = self._hub.rule_changes
        return not reason

    # --- responses ------------------------------------------------------------------------------------------------------

    def _rejection_reason(self, request: WatchCreateRequest, denied: str) -> str:
        if request.start_revision < 0:
            return COMPACTED
        if denied:
            return denied
        if len(request.range_end) and request.range_end != ALL and (request.key or ALL) >= request.range_end:
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watchers:
            return DUPLICATE_ID
        return TOO_MANY if self._hub.watchers >= MAX_WATCHERS or self._hub.watchers_bytes >= MAX_WATCHERS_BYTES else ""

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _remove(self, watcher: Watcher) -> None:
        group = watcher.group
        del self._watchers[watcher.id]
        self._hub.count_watcher(-1, watcher.request)
        if self._observer is not None:
            self._observer.ended(watcher.id)
        if len(group.watchers) == 1:
            self._hub.remove(group)
        else:
            self._hub.watcher_removed(group)
        group.remove(watcher)

    def _notify(self) -> None:
        """Sends progress notifications to the synced watches that had no events since the last one."""
        self._notifier = None
        head = self._hub.head(self._hub.revision)
        for watcher in self._watchers.values():
            if not watcher.wants_progress:
                continue
            self._notifier = self._notifier or self._hub.loop.call_later(self._interval_s, self._notify)
            group = watcher.group
            if group.responses != watcher.responses_at_notification:
                watcher.responses_at_notification = group.responses
            elif group.state is GroupState.SYNCED and not self.full:
                self._sink.send(head + encoding.tail(watcher.id))


def _watch_filter(request: WatchCreateRequest) -> WatchFilter:
    """Returns the filter of a watch, normalized: no key means the smallest one."""
    filters = request.filters
    return WatchFilter(
        key=request.key or ALL,
        range_end=request.range_end,
        previous=request.prev_kv,
        no_put=WatchCreateRequest.NOPUT in filters,
        no_delete=WatchCreateRequest.NODELETE in filters,
        fragment=request.fragment,
    )
