"""One watch, between the stream that receives its events and the program that reads them: its request, position and buffer.

    waiting --created--> live --buffer full--> lagging --half read--> waiting ...
       ^                  |
       `-- stream lost ---'             any --closed, compacted, rejected--> ended

A slow reader neither blocks the other watches of the stream nor fills the memory: when its buffer is full, the watch is cancelled
at the server. When the program has read half of the buffer, the watch is created again from the first revision that was not
buffered. Until then the server's history keeps the events.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from enum import Enum
from typing import NamedTuple

from raftkv.errors import RaftKVError
from raftkv.pb import kv, rpc


class Bookmark(NamedTuple):
    """The last revision that a watch has seen, and of which cluster."""

    cluster_id: int
    revision: int

    def difference(self, header: rpc.ResponseHeader) -> str:
        """Describes how a server's history differs from this one; "" if it does not.

        A lower revision proves a difference only in the response to a linearizable read; any other server may just be behind.
        """
        if header.cluster_id != self.cluster_id:
            return f"its cluster id was {self.cluster_id:x} and is {header.cluster_id:x}"
        if header.revision < self.revision:
            return f"revision {self.revision} was seen, and the newest is {header.revision}"
        return ""


class WatchPosition:
    """The position of a watch, without I/O.

        next = 0             unknown: the watch starts where the server creates it
        next = r             every change before revision r has been delivered, and none from r on
        held                 events of revision `next` that are incomplete; the rest follows in further fragments

    A revision is delivered completely or not at all. So continuing at `next` leaves no gap and no duplicates, and a transaction
    is seen in one piece. At most one revision is held.

    A position is valid only in its history. After a restore from a backup the same revisions have other changes. A new
    cluster id shows that, or a latest revision that is lower than the position.
    """

    __slots__ = ("_cluster_id", "_held", "next")

    def __init__(self, start_revision: int) -> None:
        self.next = start_revision
        self._held: list[kv.Event] = []
        self._cluster_id: int | None = None

    @property
    def bookmark(self) -> Bookmark | None:
        """None: the watch was never created, so its start is the program's choice and may lie in the future."""
        return None if self._cluster_id is None else Bookmark(self._cluster_id, self.next - 1)

    def created(self, revision: int, *, cluster_id: int = 0) -> None:
        """Called when the server has created the watch; its store was at `revision`."""
        self._held = []
        if self._cluster_id is None:
            self._cluster_id = cluster_id
        if not self.next:
            self.next = revision + 1

    def take(self, response: rpc.WatchResponse) -> list[kv.Event]:
        """Returns the events of all revisions that are complete now."""
        events = self._held + [event for event in response.events if event.kv.mod_revision >= self.next]
        self._held = []
        if response.fragment and events:
            last = events[-1].kv.mod_revision
            whole = next(index for index, event in enumerate(events) if event.kv.mod_revision == last)
            events, self._held = events[:whole], events[whole:]
        if events:
            self.next = events[-1].kv.mod_revision + 1
        return events

    def progress(self, revision: int, *, certain: bool) -> bool:
        """Called when the server has delivered everything up to `revision`. Returns False if that does not apply to this watch.

        `certain`: the watch may continue from there. That is true for notifications to this watch, and for raftkv's responses to
        progress requests. etcd before 3.5.8 also responds while a watch is still catching up.
        """
        if self._held or revision < self.next - 1:
            return False
        if certain:
            self.next = revision + 1
        return True


BUFFER_BYTES = 8 * 1024 * 1024
BUFFER_BATCHES = 4096


class WatchBatch(NamedTuple):
    """The changes of one or more revisions, or only a new revision."""

    revision: int
    """Every change up to this revision has been delivered. A later watch can continue at `revision + 1`."""
    events: list[kv.Event]
    """In order. Empty: nothing has changed up to `revision`."""
    header: rpc.ResponseHeader
    """The header of the server's response. Its revision is that of the server's store, which may be ahead of this batch."""


class _Buffered(NamedTuple):
    batch: WatchBatch
    size: int
    revision: int
    """The watch's position behind the batch. It is lower than the batch's revision if that was uncertain."""


class SubscriptionState(Enum):
    """See the diagram at the top of the module."""

    WAITING = "waiting"
    LIVE = "live"
    LAGGING = "lagging"
    ENDED = "ended"


class Subscription:
    """One watch, from its creation to its end, across all streams.

    Args:
        create: The request of the program.
        on_room: Called when the buffer of a lagging watch has room again, so that the watch can be created again.
        newest: Makes a linearizable read and returns its header, which has the cluster's revision.
        buffer_bytes: The size of unread events from which on the watch lags.
    """

    def __init__(
        self,
        create: rpc.WatchCreateRequest,
        *,
        on_room: Callable[[Subscription], None],
        newest: Callable[[], Awaitable[rpc.ResponseHeader]],
        buffer_bytes: int = BUFFER_BYTES,
    ) -> None:
        self.state = SubscriptionState.WAITING
        self.watch_id = 0
        """The id on the current stream; 0: none."""
        self.established = asyncio.Event()
        """Set when the watch was created for the first time, or has ended."""
        self.ends_on_refusal = False
        """Whether it also ends if the server has no room for the stream now, because its reader must not wait unknowingly."""
        self.on_resumed: Callable[[int], object] = bool
        """Gets the server's revision whenever the watch was created again."""
        self.on_progress: Callable[[int], object] = bool
        """Gets `revision` after each response of raftkv to a progress request."""
        self.newest = newest
        self._create = create
        self._on_room = on_room
        self._position = WatchPosition(create.start_revision)
        self._buffer_bytes = buffer_bytes
        self._batches: deque[_Buffered] = deque()
        self._read = create.start_revision - 1
        """The position behind the batches that the reader has taken."""
        self._begun: WatchBatch
        self._rest: list[kv.Event] = []
        """The events of `_begun` that `one_by_one` has not returned yet, the next one last."""
        self._size = 0
        self._updated = asyncio.Event()
        self._error: RaftKVError | None = None
        self._was_created = False

    # --- for the stream

    @property
    def full(self) -> bool:
        """Whether the buffer is full, so that further events must wait at the server."""
        return self._size >= self._buffer_bytes or len(self._batches) >= BUFFER_BATCHES

    @property
    def bookmark(self) -> Bookmark | None:
        """The last revision that the watch has seen; None: it was never created."""
        return self._position.bookmark

    def request(self, watch_id: int) -> rpc.WatchCreateRequest:
        """The request to create the watch on a stream, or to continue it there.

        Every watch gets progress notifications. They advance its position while only other keys change, so that it can continue
        after a compaction.
        """
        self.watch_id = watch_id
        request = rpc.WatchCreateRequest()
        request.CopyFrom(self._create)
        request.start_revision = self._position.next
        request.watch_id = watch_id
        request.fragment = request.progress_notify = True
        return request

    def created(self, header: rpc.ResponseHeader) -> None:
        """Called when the server has created the watch."""
        if self._was_created:
            self.on_resumed(header.revision)
        self.state = SubscriptionState.LIVE
        self._position.created(header.revision, cluster_id=header.cluster_id)
        self._follow_position()
        self._was_created = True
        self.established.set()

    def take(self, response: rpc.WatchResponse, size: int) -> None:
        """Handles events. `size` is the size of the response in bytes."""
        events = self._position.take(response)
        if events:
            self._put(WatchBatch(self._position.next - 1, events, response.header), size)

    def notified(self, header: rpc.ResponseHeader) -> None:
        """Handles a progress notification to this watch. The program gets it if it has requested such notifications."""
        self.progress(header, certain=True, silent=not self._create.progress_notify)

    def progress(self, header: rpc.ResponseHeader, *, certain: bool, silent: bool) -> None:
        """Called when the server has delivered everything up to the header's revision; see `WatchPosition.progress`."""
        if self._position.progress(header.revision, certain=certain) and not silent:
            self._put(WatchBatch(header.revision, [], header), header.ByteSize())
        self._follow_position()

    def end(self, error: RaftKVError | None) -> None:
        """Ends the watch. The reader gets the buffered batches first, then the error or the end of the iteration."""
        if self.state is not SubscriptionState.ENDED:
            self.state = SubscriptionState.ENDED
            self._error = error
            self.established.set()
            self._updated.set()

    # --- for the reader

    @property
    def revision(self) -> int:
        """The reader has got every change up to this revision; -1: the watch has not been created yet. For any thread."""
        unread = self._rest[-1:]
        return unread[0].kv.mod_revision - 1 if unread else self._read

    def check_created(self) -> None:
        """Raises the error if the watch was never created. Later errors go to the reader, after the buffered batches."""
        if self._error is not None and not self._was_created:
            raise self._error

    async def next(self) -> WatchBatch | None:
        """Returns the next batch, or None if the watch was closed. Raises the error that ended it. Cancellation loses no batch."""
        if self._rest:
            events = self._rest[::-1]
            self._rest.clear()
            return self._begun._replace(events=events)
        while not self._batches:
            if self.state is SubscriptionState.ENDED:
                if self._error is not None:
                    raise self._error
                return None
            self._updated.clear()
            await self._updated.wait()
        batch, size, self._read = self._batches.popleft()
        self._size -= size
        self._follow_position()
        if self.state is SubscriptionState.LAGGING and self._half_empty():
            self.state = SubscriptionState.WAITING
            self._on_room(self)
        return batch

    def one_by_one(self, batch: WatchBatch) -> Iterator[kv.Event]:
        """Iterates over the batch that `next` has just returned. The events that the reader leaves are the next batch."""
        self._begun = batch
        rest = self._rest = batch.events[::-1]
        while rest:
            yield rest.pop()

    def _follow_position(self) -> None:
        if not self._batches:
            self._read = self._position.next - 1

    def _put(self, batch: WatchBatch, size: int) -> None:
        self._batches.append(_Buffered(batch, size, self._position.next - 1))
        self._size += size
        self._updated.set()

    def _half_empty(self) -> bool:
        return self._size <= self._buffer_bytes // 2 and len(self._batches) <= BUFFER_BATCHES // 2
