"""The stream ids that a connection has used (RFC 9113, section 5.1.1).

Clients open streams with increasing odd ids. An id that is not open is idle (never used: frames on it are PROTOCOL_ERROR), closed
(STREAM_CLOSED), or was ended early by the server. In the last case, frames that the client had sent before are no error.
"""

from collections.abc import Iterable
from typing import Final

from raftkv.server.http2.frames import ConnectionProtocolError, ErrorCode

MAX_REMEMBERED: Final = 1000
"""Ids of each kind, ended early or skipped, that are remembered. An older id may have been ended early, so late frames are no error."""


class StreamIds:
    """The ids used so far.

    Invariant: `last` is the largest id that was opened, 0 before the first.
    """

    __slots__ = ("_ended_early", "_forgotten", "_skipped", "last")

    def __init__(self) -> None:
        self.last = 0
        self._ended_early: dict[int, None] = {}
        self._forgotten = 0
        """The largest id that was dropped from `_ended_early`."""
        self._skipped: dict[int, None] = {}

    def open(self, stream_id: int) -> None:
        """Opens a stream. Smaller ids that were never used are closed."""
        first = self.last + 2 if self.last else 1
        if stream_id != first:
            _remember(self._skipped, range(max(first, stream_id - 2 * MAX_REMEMBERED), stream_id, 2))
        self.last = stream_id

    def end_early(self, stream_id: int) -> bool:
        """Marks a stream that the server ends before the client does. Returns False if it was marked before."""
        if stream_id in self._ended_early:
            return False
        if len(self._ended_early) >= MAX_REMEMBERED:
            self._forgotten = max(self._forgotten, next(iter(self._ended_early)))
        _remember(self._ended_early, (stream_id,))
        return True

    def was_used(self, stream_id: int) -> bool:
        """Whether the client has opened a stream with this id."""
        return bool(stream_id & 1) and stream_id <= self.last and stream_id not in self._skipped

    def check_used(self, stream_id: int) -> None:
        """Raises if the client has never used the id: only PRIORITY is valid there."""
        if not self.was_used(stream_id):
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "a frame on a stream that is not open")

    def check_late(self, stream_id: int) -> None:
        """Raises for DATA or HEADERS on an id that is not open, unless the client may have sent them before it knew of the end."""
        self.check_used(stream_id)
        if stream_id > self._forgotten and stream_id not in self._ended_early:
            raise ConnectionProtocolError(ErrorCode.STREAM_CLOSED, "a frame on a closed stream")


def _remember(ids: dict[int, None], new: Iterable[int]) -> None:
    for stream_id in new:
        if len(ids) >= MAX_REMEMBERED:
            del ids[next(iter(ids))]
        ids[stream_id] = None
