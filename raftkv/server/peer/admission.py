"""Decides which nodes may connect to the peer port: only members of the cluster, each with its own certificate.

A node that lags does not know members that were added meanwhile, and one of them may be the leader that it needs. So when an
unknown node connects, it is rejected, and it requests the list of members from those that it knows. If one of them knows the node,
its next attempt, within LAST_RETRY_S, is accepted, and this node connects to it, because it waits for responses.

A node whose known members have all been replaced cannot check any node. It logs that, with the remedy.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import structlog

from raftkv.errors import PeerError
from raftkv.pb import raft as pb
from raftkv.pb.rpc import Member
from raftkv.server.peer.address import Address
from raftkv.server.peer.dialling import Dialler
from raftkv.server.peer.directory_ids import REMEDY, DirectoryIds
from raftkv.server.peer.discovery import request_members
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, PROTOCOL, LocalNode
from raftkv.tls import ServerTLS
from raftkv.tls.log_throttle import LogThrottle
from raftkv.tls.names import certificate_hosts, valid_for

log = structlog.get_logger(__name__)

REQUEST_INTERVAL_S = 1.0
"""Between two rounds of requests to the known members."""
CANNOT_CHECK = "cannot check an unknown peer: none of the members that this node knows responds"
CANNOT_CHECK_REMEDY = "start one of them; if all were replaced while this node was away, remove it from the cluster and add it again without its data"


class Admission:
    """Checks the Hello of every node that connects."""

    def __init__(
        self,
        this: LocalNode,
        server_tls: ServerTLS | None,
        dialler: Dialler,
        tasks: asyncio.TaskGroup,
        *,
        directories: DirectoryIds,
        members: Callable[[], Iterable[Member]],
        found: Callable[[], None],
    ) -> None:
        """`members` returns those that this node knows. `found` is called when they have named another one."""
        self.removed: frozenset[int] = frozenset()
        self._this = this
        self._server_tls = server_tls
        self._dialler = dialler
        self._tasks = tasks
        self._directories = directories
        self._log_throttle = LogThrottle(asyncio.get_running_loop().time)
        self._known = members
        self._found = found
        self._named: dict[int, Member] = {}
        """Members that this node knows only from other members."""
        self._next_request_at = 0.0

    def refusal(self, hello: pb.Hello, transport: asyncio.BaseTransport) -> str:
        """Why the node that sent `hello` on a new connection is rejected; empty if it is accepted."""
        if hello.protocol != PROTOCOL:
            return f"peer protocol {hello.protocol} is not supported, only {PROTOCOL}"
        if hello.purpose == pb.Hello.JOIN:  # a joining node does not know its id yet
            return self._bad_certificate(transport, None)
        return self._mismatch(hello) or self._unknown(hello.source, transport) or self._other_history(hello)

    def named(self, known: Mapping[int, str]) -> dict[int, str]:
        """The peer URLs of members that other members know, and that are not in `known`."""
        self._named = {node: member for node, member in self._named.items() if node not in known and node not in self.removed}
        return {node: member.peerURLs[0] for node, member in self._named.items()}

    def _mismatch(self, hello: pb.Hello) -> str:
        this = self._this
        if hello.cluster_id != this.cluster_id:
            return f"this is cluster {this.cluster_id:x}, not {hello.cluster_id:x}"
        if hello.target != this.node_id:
            return f"this is member {this.node_id:x}, not {hello.target:x}"
        if hello.source in {0, this.node_id}:
            return f"a peer cannot be {hello.source:x}"
        if hello.source in self.removed:
            return f"member {hello.source:x} was permanently removed from the cluster"
        return ""

    def _unknown(self, source: int, transport: asyncio.BaseTransport) -> str:
        member = {member.ID: member for member in self._members()}.get(source)
        if member is None:
            self._request_members()
            return f"{source:x} is not a member of the cluster, as far as member {self._this.node_id:x} knows"
        return self._bad_certificate(transport, member)

    def _other_history(self, hello: pb.Hello) -> str:
        reason = self._directories.conflict(hello)
        if reason and self._log_throttle.allows(reason):
            log.error("members have different histories and reject each other", reason=reason, remedy=REMEDY)
        return reason

    def _bad_certificate(self, transport: asyncio.BaseTransport, member: Member | None) -> str:
        """Why the client certificate of a connection is rejected; empty if it is that of `member`, or if none is required."""
        certificate = transport.get_extra_info("peercert")
        if self._server_tls is None or not certificate:
            return ""
        if reason := self._server_tls.refusal(certificate):
            return reason
        if member is None or any(valid_for(certificate, host) for host in _hosts(member.peerURLs)):
            return ""
        names = ", ".join(certificate_hosts(certificate)) or "no host"
        return f"certificate for {names}, not for member {member.ID:x} at {', '.join(member.peerURLs)}"

    # --- members that this node does not know ------------------------------------------------------------------------

    def _members(self) -> Iterator[Member]:
        yield from self._known()
        yield from self._named.values()

    def _request_members(self) -> None:
        now = asyncio.get_running_loop().time()
        if now < self._next_request_at:
            return
        self._next_request_at = now + REQUEST_INTERVAL_S
        urls = {member.ID: member.peerURLs[0] for member in self._members() if member.peerURLs}
        urls.pop(self._this.node_id, None)
        if urls:
            self._tasks.create_task(self._fetch_from_all(list(urls.values())), name="members according to the others")

    async def _fetch_from_all(self, urls: Sequence[str]) -> None:
        if not any(await asyncio.gather(*map(self._fetch_members, urls))) and self._log_throttle.allows(CANNOT_CHECK):
            log.warning(CANNOT_CHECK, known=",".join(urls), remedy=CANNOT_CHECK_REMEDY)

    async def _fetch_members(self, url: str) -> bool:
        """Returns whether the member has responded."""
        try:
            reader, writer = await self._dialler.open(url)
        except PeerError:
            return False
        try:
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                hello, members = await request_members(reader, writer)
        except (PeerError, OSError, EOFError):  # TimeoutError is an OSError
            return False
        finally:
            writer.close()
        known = {member.ID for member in self._members()} | self.removed
        new = {member.ID: member for member in members if member.ID not in known and member.peerURLs}
        if hello.cluster_id == self._this.cluster_id and new and not self._other_history(hello):
            self._named |= new
            self._found()
        return True


def _hosts(urls: Sequence[str]) -> Iterator[str]:
    for url in urls:
        try:
            yield Address.of(url).host
        except PeerError:  # no certificate can be valid for it
            continue
