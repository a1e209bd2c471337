"""Finds the cluster that a node without data joins: requests the members from the nodes in its configuration, at their peer
URLs.

    joining node                member
    Hello (JOIN) ------------>
               <------------ Hello            the cluster id, or why the node is rejected
               <------------ Roster           the members

Members may lag or not have started yet, so the node retries for a while.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from google.protobuf.message import DecodeError

from raftkv._cluster.tls import ClientTLS
from raftkv.errors import ConfigError, PeerError
from raftkv.pb import raft as pb
from raftkv.pb.rpc import Member
from raftkv.server.peer.address import Address
from raftkv.server.peer.dialling import connect, open_streams
from raftkv.server.peer.framing import pack
from raftkv.server.peer.greeting import PROTOCOL, read_frame, read_welcome, version_refusal

ANSWER_TIMEOUT_S = 5.0
ROUNDS = 10
ROUND_PAUSE_S = 0.5
MAX_ANSWER_BYTES = 4 * 1024 * 1024
"""Enough for thousands of members. More is a malformed response."""


@dataclass(frozen=True, slots=True)
class DiscoveredCluster:
    """The cluster to join."""

    cluster_id: int
    members: list[Member]
    own: Member
    """The entry of the joining node."""


async def discover_cluster(
    urls: Sequence[str], tls: ClientTLS | None, choose: Callable[[Sequence[Member]], Member]
) -> DiscoveredCluster:
    """Retries until a member returns a cluster in which `choose` finds the joining node.

    Raises:
        ConfigError: no member responds, or `choose` raised this every time.
    """
    refusal: ConfigError | None = None
    silence = "it has no other member"
    for _ in range(ROUNDS if urls else 0):
        for url in urls:
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    hello, members = await fetch_members(url, tls)
                return DiscoveredCluster(hello.cluster_id, members, choose(members))
            except ConfigError as error:
                refusal = error
            except (OSError, EOFError, PeerError) as error:  # TimeoutError is an OSError
                silence = f"{url}: {str(error) or 'no response'}"
        await asyncio.sleep(ROUND_PAUSE_S)
    raise refusal or ConfigError(f"--initial-cluster: no member responds: {silence}")


async def fetch_members(url: str, tls: ClientTLS | None) -> tuple[pb.Hello, list[Member]]:
    """The Hello of the node at a peer URL, and the members that it knows.

    Raises:
        OSError, EOFError, PeerError: the node does not respond.
        ConfigError: its version is too old.
    """
    address = Address.of(url)
    context = tls.context() if tls is not None and address.uses_tls(tls) else None
    reader, writer = await open_streams(partial(connect, address, context))
    try:
        hello, members, _ = await request_members(reader, writer)
    finally:
        writer.close()
    if reason := version_refusal(hello):
        raise ConfigError(f"{url}: {reason}")
    return hello, members


async def check_versions(urls: Sequence[str], tls: ClientTLS | None, timeout_s: float) -> None:
    """Raises ConfigError if a node that responds in time is too old. One that responds later is rejected when it connects."""

    async def check(url: str) -> None:
        with suppress(OSError, ValueError, EOFError, PeerError):  # TimeoutError is an OSError
            async with asyncio.timeout(timeout_s):
                await fetch_members(url, tls)

    async with asyncio.TaskGroup() as tasks:
        for url in urls:
            tasks.create_task(check(url))


async def request_members(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[pb.Hello, list[Member], int]:
    """As `fetch_members`, over a new connection to a member, and with the index as of which it knows them.

    Raises:
        PeerError: the member rejects the request, or its response is malformed.
        EOFError: the connection closes first.
    """
    hello = pb.Hello(protocol=PROTOCOL, purpose=pb.Hello.JOIN)
    writer.write(pack([hello.SerializeToString()]))
    answer = await read_welcome(reader)
    frame = await read_frame(reader, MAX_ANSWER_BYTES)
    try:
        roster = pb.Roster.FromString(frame)
        members = [Member.FromString(member) for member in roster.members]
    except DecodeError as error:
        raise PeerError(f"malformed response from a peer: {error}") from error
    return answer, members, roster.applied_index
