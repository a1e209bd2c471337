"""A Unix socket between an agent and a worker, which share a simulated process. A stall stands for a pause of the agent alone."""

import asyncio
import os
import struct
from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any


class LocalSocket(asyncio.Transport):
    """One end. It delivers in order, and not before the time that `stalled_until` returns."""

    peer: LocalSocket

    def __init__(self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, stalled_until: Callable[[], float]) -> None:
        super().__init__({"socket": SimpleNamespace(getsockopt=lambda *_: struct.pack("iII", 0, os.geteuid(), 0))})
        self._loop, self._protocol, self._stalled_until = loop, protocol, stalled_until
        self._sent: deque[bytes | None] = deque()
        self._closed = False

    def connect(self, peer: LocalSocket) -> None:
        """Joins two ends."""
        self.peer, peer.peer = peer, self
        for end in (peer, self):
            end._protocol.connection_made(end)

    def is_closing(self) -> bool:
        return self._closed

    def write(self, data: Any) -> None:
        self._sent.append(data)
        self._loop.call_soon(self._deliver)

    def abort(self) -> None:
        self._closed = True
        self.write(None)

    def _deliver(self) -> None:
        if self._loop.time() < self._stalled_until():
            self._loop.call_at(self._stalled_until(), self._deliver)
        elif (data := self._sent.popleft()) is None:
            self.peer._protocol.connection_lost(None)
        else:
            self.peer._protocol.data_received(data)
