"""Limits the unread responses of all watch streams of a node together.

    within the limit ---more was sent than fits, and counting confirms it---> exceeded ---a count shows that it is less--->
    within the limit

Each stream has a limit of its own, but ten thousand of them with one more response each would still be too much. Counting all
of them for every response would cost more than sending it. So everything sent since the last count is assumed to be unread, and
the backlogs are counted again only when that could exceed the limit: a few times a second if clients read their responses.
"""

from operator import itemgetter

from raftkv.server.watch.watcher_group import Subscriber

MAX_TOTAL_BACKLOG_BYTES = 256 * 1024 * 1024
"""For all streams. Beyond this, streams with unread responses are sent nothing more, and the others again when there is room."""
_FREED_PART = 8
"""Ending the largest streams frees one eighth of the limit."""
_UNCOUNTED_PART = 16
"""At least one sixteenth of the limit is sent between two counts, so the limit may be exceeded by as much."""
_AMPLE_PART = 8
"""There is ample room while at most one eighth of the limit is used."""


class BacklogLimit:
    """Counts the unread responses of all streams."""

    def __init__(self, limit: int = MAX_TOTAL_BACKLOG_BYTES) -> None:
        self._limit = limit
        self._unread: dict[Subscriber, None] = {}
        """Streams that may have unread responses."""
        self._sent = 0
        """Bytes sent since the last count."""
        self._count_after = limit
        """Sending more bytes than this causes the next count."""
        self.backlog_bytes = 0
        """Unread bytes at the last count."""
        self.exceeded = False

    def record_sent(self, subscriber: Subscriber, size: int) -> None:
        """Adds bytes that were sent to a stream."""
        self._unread[subscriber] = None
        self._sent += size
        if self._sent > self._count_after:
            self.count()

    def count(self) -> None:
        """Counts the backlogs of all streams."""
        backlogs = {subscriber: subscriber.sink.backlog for subscriber in self._unread}
        self._unread = {subscriber: None for subscriber, backlog in backlogs.items() if backlog}
        self.backlog_bytes = sum(backlogs.values())
        self.exceeded = self.backlog_bytes > self._limit
        self._sent = 0
        self._count_after = max(self._limit - self.backlog_bytes, self._limit // _UNCOUNTED_PART)

    def has_ample_room(self) -> bool:
        """Returns whether the backlogs are far below the limit."""
        if self._sent > self._limit // _UNCOUNTED_PART:
            self.count()
        return self.backlog_bytes <= self._limit // _AMPLE_PART

    def largest(self) -> list[Subscriber]:
        """Returns the streams with the largest backlogs, as many as must end to free an eighth of the limit."""
        backlogs = sorted(
            ((subscriber.sink.backlog, subscriber) for subscriber in self._unread), key=itemgetter(0), reverse=True
        )
        excess = sum(backlog for backlog, _ in backlogs) - self._limit + self._limit // _FREED_PART
        chosen: list[Subscriber] = []
        for backlog, subscriber in backlogs:
            if excess <= 0:
                break
            excess -= backlog
            chosen.append(subscriber)
        return chosen

    def forget(self, subscriber: Subscriber) -> None:
        """Removes a closed stream."""
        self._unread.pop(subscriber, None)
