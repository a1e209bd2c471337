"""A client that is inconsiderate, but keeps to the protocol. It writes frames itself, because a library would read the responses."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from itertools import count, islice
from typing import NamedTuple

from raftkv._net.wire import frame_message
from raftkv.pb import rpc
from raftkv.server.http2 import frames, hpack
from raftkv_chaos.live import ballast

PAUSE_S = 1.0
"""Between two bursts of calls."""


class Habit(NamedTuple):
    """Bursts of equal calls on one connection."""

    calls: int
    request: rpc.RangeRequest
    timeout_s: float
    """After this time the client cancels the calls."""
    reads: bool = True


HABITS: Mapping[str, Habit] = {
    "never-reads": Habit(9900, rpc.RangeRequest(key=ballast.key(0)), 3600.0, reads=False),
    "times-out": Habit(5000, rpc.RangeRequest(key=ballast.MARKER), 0.05),
    "lists": Habit(500, rpc.RangeRequest(key=ballast.PREFIX, range_end=ballast.END, limit=10_000, keys_only=True), 5.0),
}


async def make_noise(endpoint: str, habit: Habit) -> str:
    """Runs until it is cancelled or the connection ends. Returns the text of the server's GOAWAY; empty if there was none."""
    host, _, port = endpoint.rpartition(":")
    try:
        reader, writer = await asyncio.open_connection(host, int(port))
    except OSError:
        return ""
    goaway = ""
    try:
        async with asyncio.TaskGroup() as tasks:
            calling = tasks.create_task(_call(writer, endpoint, habit))
            if habit.reads:
                with suppress(OSError, EOFError):
                    goaway = await _read(reader, writer)
                calling.cancel()
    finally:
        writer.transport.abort()
    return goaway


async def _call(writer: asyncio.StreamWriter, endpoint: str, habit: Habit) -> None:
    start = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Range", ":authority": endpoint}
    block = hpack.encode((*start.items(), ("content-type", "application/grpc"), ("te", "trailers")))
    body = frame_message(habit.request.SerializeToString())
    writer.write(frames.PREFACE + frames.settings([(frames.SettingId.INITIAL_WINDOW_SIZE, frames.MAX_WINDOW)]))
    if habit.reads:
        writer.write(frames.window_update(0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW))
    ids = count(1, 2)
    while True:
        burst = list(islice(ids, habit.calls))
        writer.writelines(
            frames.frame(frames.HEADERS, frames.END_HEADERS, each, block)
            + frames.frame(frames.DATA, frames.END_STREAM, each, body)
            for each in burst
        )
        await asyncio.sleep(habit.timeout_s)
        writer.writelines(frames.rst_stream(each, frames.ErrorCode.CANCEL) for each in burst)
        await asyncio.sleep(PAUSE_S)


async def _read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:
    while True:
        head, flags, _ = frames.HEADER.unpack(await reader.readexactly(frames.HEADER_SIZE))
        kind, payload = head & 0xFF, await reader.readexactly(head >> 8)
        if kind == frames.GOAWAY:
            return payload[8:].decode(errors="replace") or "no reason"
        if kind == frames.SETTINGS and not flags & frames.ACK:
            writer.write(frames.SETTINGS_ACK)
