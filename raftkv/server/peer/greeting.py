"""The beginning of every connection between nodes: both sides send a Hello (proto/raftkv/raft.proto) within a deadline."""

import asyncio
import re
import socket
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from raftkv.errors import PeerError
from raftkv.pb import raft as pb

PROTOCOL = 1
"""The protocol version. Peers with another version are rejected."""
OLDEST_PEER = (0, 9)
"""The last release. Members of earlier ones are rejected, because they may lack commands or job rules that this version relies on."""
HELLO_TIMEOUT_S = 5.0
"""For the connection with its TLS handshake, and again for the Hello of the other side."""
MAX_HELLO_BYTES = 16 * 1024
"""The limit before a peer is identified."""
USER_TIMEOUT_MS = 5_000
"""If sent data is not acknowledged within this time, the peer's machine is considered dead (TCP_USER_TIMEOUT, RFC 5482)."""
KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 3}
"""Seconds of silence before the kernel sends a keepalive probe, seconds between probes, and how many may fail. A machine that
lost power closes no connection, and on an idle one nothing else would notice.
"""


@dataclass(frozen=True, slots=True)
class LocalNode:
    """This node's identity."""

    cluster_id: int
    node_id: int
    version: str
    token_hash: int = 0
    """Of --initial-cluster-token."""


def version_refusal(hello: pb.Hello) -> str:
    """Why the sender's version cannot be in one cluster with this one; empty if it can."""
    if tuple(int(number) for number in re.findall(r"[0-9]{1,9}", hello.version)) >= OLDEST_PEER:
        return ""
    oldest = ".".join(map(str, OLDEST_PEER))
    return (
        f"member {hello.source:x} runs raftkv {hello.version[:32]}, but later releases work only beside {oldest} or newer: "
        f"upgrade all older members to {oldest} first"
    )


def tune(transport: asyncio.BaseTransport) -> None:
    """Disables Nagle's algorithm, and enables keepalive, so that a dead peer is noticed within seconds."""
    connection = transport.get_extra_info("socket")
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in {**KEEPALIVE, "TCP_USER_TIMEOUT": USER_TIMEOUT_MS}.items():
        if hasattr(socket, option):  # not every system has all options
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def allow_closed_window(transport: asyncio.BaseTransport) -> None:
    """For a connection whose receiver may stop reading. TCP_USER_TIMEOUT also ends a connection whose window stays closed, though
    the peer acknowledges every probe (tcp(7)). The caller needs a timeout of its own.
    """
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)


async def read_frame(reader: asyncio.StreamReader, limit: int) -> bytes:
    """The next frame, of at most `limit` bytes.

    Raises:
        PeerError: the frame is longer.
        EOFError: the connection closes first.
    """
    length = int.from_bytes(await reader.readexactly(4), "big")
    if length > limit:
        raise PeerError(f"malformed response from a peer: a frame of {length} bytes")
    return await reader.readexactly(length)


async def read_welcome(reader: asyncio.StreamReader) -> pb.Hello:
    """The response to this node's Hello, or to the end of a snapshot.

    Raises:
        PeerError: it is a rejection, or not a Hello.
        EOFError: the connection closes first.
    """
    frame = await read_frame(reader, MAX_HELLO_BYTES)
    try:
        hello = pb.Hello.FromString(frame)
    except DecodeError as error:
        raise PeerError(f"malformed response from a peer: {error}") from error
    if hello.refusal:
        raise PeerError(f"it rejects this node: {hello.refusal}")
    return hello
