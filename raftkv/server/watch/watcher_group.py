r"""Watchers, grouped by the events that they have got.

    Subscriber       one stream: takes responses, and knows how many of them are unread
      WatcherGroup   its watchers with the same filter that have got the same events, so that one body serves all of them
        Watcher

A group is in exactly one state:

    created --starts in the past-----> QUEUED --> CATCHING_UP --has got everything--> SYNCED
            --starts with the next---> SYNCED       |  \--more was applied meanwhile--> QUEUED
            --starts later-----------> FUTURE       |
    SYNCED, CATCHING_UP --there are events, and the stream is full--> BLOCKED --it has room again--> QUEUED
    FUTURE --the store has reached the revision--> SYNCED or QUEUED
    any --its last watcher is cancelled--> REMOVED
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import Protocol

from raftkv.pb.rpc import WatchCreateRequest
from raftkv.server.watch.encoding import tail
from raftkv.server.watch.watch_filter import WatchFilter


class ResponseSink(Protocol):
    """Takes the responses of a stream. No method waits or fails; responses to a closed stream are dropped."""

    @property
    def backlog(self) -> int:
        """Bytes that the client has not read, including the cost of keeping them."""
        ...

    def send(self, message: bytes) -> None:
        """Sends a response."""
        ...

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """Sends a response for each of the tails, which have the same length: the body, then the tail."""
        ...

    def abandon(self) -> None:
        """Ends the stream at once, and drops unread responses. The client may resume where it was."""
        ...


class GroupState(Enum):
    """The state of a watcher group."""

    SYNCED = auto()
    """Gets events as they are applied."""
    QUEUED = auto()
    """Waits for a scan of history."""
    CATCHING_UP = auto()
    """Is part of the current scan."""
    BLOCKED = auto()
    """Its stream has too many unread responses."""
    FUTURE = auto()
    """Starts at a revision that the store has not reached."""
    REMOVED = auto()


BEHIND = frozenset({GroupState.QUEUED, GroupState.CATCHING_UP, GroupState.BLOCKED})
"""The states of slow watchers, and of those that start in the past."""


class StreamCallbacks(Protocol):
    """The calls of the hub to a stream."""

    def caught_up(self) -> None:
        """Called when the last group is synced."""
        ...

    def compacted(self, group: WatcherGroup, compact_revision: int) -> None:
        """Called when the history that a group needs is compacted."""
        ...

    def authorize(self, group: WatcherGroup) -> None:
        """Cancels the watches of a group if they are no longer permitted."""
        ...

    def recheck(self) -> Iterator[None]:
        """Authorizes and counts all watches again, one in each step."""
        ...


class Subscriber:
    """One stream, as the hub sees it."""

    __slots__ = ("blocked", "sink", "unsynced")

    def __init__(self, sink: ResponseSink) -> None:
        self.sink = sink
        self.unsynced = 0
        """The number of groups that are not synced."""
        self.blocked: dict[WatcherGroup, None] = {}


class Watcher:
    """One watch of a stream."""

    __slots__ = ("group", "id", "request", "responses_at_notification", "wants_progress")

    def __init__(self, watch_id: int, request: WatchCreateRequest, group: WatcherGroup) -> None:
        self.id = watch_id
        self.request = request
        """As the client sent it. Permissions are checked against it."""
        self.group = group
        self.wants_progress = request.progress_notify
        self.responses_at_notification = 0
        """The group's count of responses at the last progress notification. Only if it is unchanged, the watch gets another one."""


class WatcherGroup:
    """Watchers of one stream that get the same responses.

    Invariant: they have got all events up to `position`; while SYNCED, up to the hub's revision.
    """

    __slots__ = ("_tails", "authorized_at", "position", "responses", "state", "subscriber", "watch_filter", "watchers")

    def __init__(self, subscriber: Subscriber, watch_filter: WatchFilter, position: int, authorized_at: int) -> None:
        self.subscriber = subscriber
        self.watch_filter = watch_filter
        self.position = position
        self.authorized_at = authorized_at
        """The hub's `rule_changes` at the last check of permissions. All watchers have the same user and range, so one check covers them."""
        self.state = GroupState.REMOVED
        self.responses = 0
        """Counts the responses with events."""
        self.watchers: dict[int, Watcher] = {}
        self._tails: list[list[bytes]] | None = None

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher that has got the same events."""
        self.watchers[watcher.id] = watcher
        self._tails = None

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher."""
        del self.watchers[watcher.id]
        self._tails = None

    def merge(self, other: WatcherGroup) -> None:
        """Adds the watchers of a group that has reached the same position."""
        for watcher in other.watchers.values():
            watcher.group = self
            # It only matters whether there were events since the last notification.
            watcher.responses_at_notification = self.responses - (other.responses != watcher.responses_at_notification)
        self.watchers.update(other.watchers)
        self._tails = None

    def send(self, body: bytes) -> None:
        """Sends a response to each watcher."""
        self.responses += 1
        sink = self.subscriber.sink
        for tails in self._tails or self._make_tails():
            sink.send_each(body, tails)

    def notify(self, head: bytes) -> None:
        """Sends a progress notification to each watcher that wants them."""
        for watcher in self.watchers.values():
            if watcher.wants_progress:
                self.subscriber.sink.send(head + tail(watcher.id))

    def _make_tails(self) -> list[list[bytes]]:
        by_length: dict[int, list[bytes]] = {}
        for watch_id in self.watchers:
            end = tail(watch_id)
            by_length.setdefault(len(end), []).append(end)
        self._tails = list(by_length.values())
        return self._tails
