"""The rows of a snapshot between the connection and the disk. Reading pauses while the disk is behind."""

import asyncio
from collections.abc import AsyncIterator

from raftkv.server.threshold import Threshold

MAX_BYTES_AHEAD: Threshold = 2 * 1024 * 1024
"""Frames that may wait for the disk before reading from the connection pauses."""


class SnapshotFrames:
    """The frames of a connection, for one reader (`async for`)."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._frames: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._bytes = 0

    def add(self, frame: bytes) -> None:
        """Adds a received frame."""
        self._frames.put_nowait(frame)
        self._bytes += len(frame)
        if self._bytes >= MAX_BYTES_AHEAD:
            self._transport.pause_reading()

    def end(self) -> None:
        """The connection closed: no more frames follow."""
        self._frames.put_nowait(None)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (frame := await self._frames.get()) is not None:
            self._bytes -= len(frame)
            if self._frames.empty() and not self._transport.is_closing():
                self._transport.resume_reading()
            yield frame
