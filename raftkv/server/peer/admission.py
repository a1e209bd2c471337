"""Decides which nodes may connect to the peer port: only members of the cluster, each with its own certificate.

A node that lags does not know members that were added meanwhile, and one of them may be the leader that it needs. So when an
unknown node connects, it is rejected, and it requests the list of members from those that it knows. If one of them knows the node,
its next attempt, within LAST_RETRY_S, is accepted, and this node connects to it, because it waits for responses.

Nor does it know that a member has changed its peer URL. It requests the list, too, when a member's certificate is for another host, or
when a member connects and cannot be reached. Only a list with a higher applied index changes a URL, so an earlier host never becomes
valid again, and only until this node has applied that index itself.

A node whose known members have all been replaced cannot check any node. It logs that, with the remedy.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import structlog

from raftkv._cluster.tls import ServerTLS
from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv._cluster.tls.names import certificate_hosts, valid_for
from raftkv.errors import PeerError
from raftkv.pb import raft as pb
from raftkv.pb.rpc import Member
from raftkv.server.peer.address import Address
from raftkv.server.peer.dialling import Dialler
from raftkv.server.peer.directory_ids import REMEDY, DirectoryIds
from raftkv.server.peer.discovery import request_members
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, PROTOCOL, LocalNode, version_refusal

log = structlog.get_logger(__name__)

REQUEST_INTERVAL_S = 1.0
"""Between two rounds of requests to the known members."""
CANNOT_CHECK = "cannot check an unknown peer: none of the members that this node knows responds"
CANNOT_CHECK_REMEDY = "start one of them; if all were replaced while this member was away, remove it from the cluster and add it again without its data"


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
        applied_index: Callable[[], int],
        found: Callable[[], None],
    ) -> None:
        """`members` returns those that this node knows as of `applied_index`. `found` is called when they have named another member or URL."""
        self.removed: frozenset[int] = frozenset()
        self.on_unknown: Callable[[int], None] = lambda _: None
        """Called with the cluster id of a rejected node that has this cluster's id, or expects this member's."""
        self._this = this
        self._server_tls = server_tls
        self._dialler = dialler
        self._tasks = tasks
        self._directories = directories
        self._log_throttle = LogThrottle(asyncio.get_running_loop().time)
        self._known = members
        self._applied_index = applied_index
        self._found = found
        self._named: dict[int, Member] = {}
        """Members that this node knows only from other members."""
        self._newest: dict[int, Member] = {}
        """The newest list from another member."""
        self._newest_index = 0
        self._next_request_at = 0.0

    def refusal(self, hello: pb.Hello, transport: asyncio.BaseTransport) -> str:
        """Why the node that sent `hello` on a new connection is rejected; empty if it is accepted."""
        if hello.protocol != PROTOCOL:
            return f"peer protocol {hello.protocol} is not supported, only {PROTOCOL}"
        if hello.purpose == pb.Hello.JOIN:  # a joining node does not know its id yet
            return self._bad_certificate(transport, None)
        stranger = self._mismatch(hello) or self._unknown(hello.source, transport)
        is_related = hello.cluster_id == self._this.cluster_id or hello.target == self._this.node_id
        if stranger and is_related and hello.source != self._this.node_id and not self._bad_certificate(transport, None):
            self.on_unknown(hello.cluster_id)
        return stranger or self._other_history(hello) or version_refusal(hello)

    def addresses(self, known: Mapping[int, str]) -> dict[int, str]:
        """The peer URLs to connect to: `known`, with the members and changes that only other members know."""
        self._named = {node: member for node, member in self._named.items() if node not in known and node not in self.removed}
        urls = {**{node: member.peerURLs[0] for node, member in self._named.items()}, **known}
        return urls | {node: member.peerURLs[0] for node, member in self._newer().items() if node in urls}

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
            self.request_members()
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
        self.request_members()
        names = ", ".join(certificate_hosts(certificate)) or "no host"
        return f"certificate for {names}, not for member {member.ID:x} at {', '.join(member.peerURLs)}"

    # --- what only other members know --------------------------------------------------------------------------------

    def _members(self) -> Iterator[Member]:
        newer = self._newer()
        for member in (*self._named.values(), *self._known()):
            yield newer.get(member.ID, member)

    def _newer(self) -> Mapping[int, Member]:
        return self._newest if self._newest_index > self._applied_index() else {}

    def request_members(self) -> None:
        """Requests the members from those that this node knows, unless it has just done so."""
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
                hello, members, index = await request_members(reader, writer)
        except PeerError, OSError, EOFError:  # TimeoutError is an OSError
            return False
        finally:
            writer.close()
        known = {member.ID for member in self._members()} | self.removed
        new = {member.ID: member for member in members if member.ID not in known and member.peerURLs}
        is_newer = index > max(self._newest_index, self._applied_index())
        if hello.cluster_id == self._this.cluster_id and (new or is_newer) and not self._other_history(hello):
            self._named |= new
            if is_newer:
                self._newest, self._newest_index = {member.ID: member for member in members if member.peerURLs}, index
            self._found()
        return True


def _hosts(urls: Sequence[str]) -> Iterator[str]:
    for url in urls:
        try:
            yield Address.of(url).host
        except PeerError:  # no certificate can be valid for it
            continue
