"""Decides whether a node without data may start as a first member of a cluster.

A first member votes with an empty log. A node that has voted before and has lost its data must not do that: together with
another member it could elect a leader that lacks an acknowledged entry. So a node without data first queries the other members
of --initial-cluster:

    a member has other members in its cluster, or knows this node by its client URLs     the cluster exists: no first start
    a majority, including this node, has no data, or waits for this node's first start   it starts as a first member

The second rule makes the node wait: no cluster can work without a majority, and after a power failure the members with data may
be the last to respond. The first rule is etcd's (server/etcdserver/cluster_util.go, isMemberBootstrapped).
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from ssl import SSLContext
from typing import NamedTuple

import structlog
from google.protobuf.message import DecodeError

from raftkv import __version__
from raftkv.config import ServerConfig
from raftkv.errors import PeerError
from raftkv.pb.rpc import Member
from raftkv.server.node.addresses import listening_urls
from raftkv.server.node.client_server import listening_on
from raftkv.server.node.component_settings import ensure_certificate
from raftkv.server.peer.discovery import fetch_members
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.peer.tcp import LocalNode, TcpTransport
from raftkv.server.raft.messages import InstallSnapshot, Message
from raftkv.server.replica.bootstrap import member_id, token_hash
from raftkv.server.storage.identity import Identity
from raftkv.tls import ClientTLS, ServerTLS

log = structlog.get_logger(__name__)

RESPONSE_TIMEOUT_S = 2.0
"""How long a member may take to respond, and how long the node waits for silent ones after a majority has responded."""
FIRST_PAUSE_S = 0.05
LAST_PAUSE_S = 0.5
SILENCE_S = 1.0
"""After this time without a majority the node logs what it waits for."""
REPEAT_S = 60.0


class ReportedCluster(NamedTuple):
    """The cluster as one member sees it."""

    cluster_id: int
    members: Sequence[Member]
    """If no member has client URLs, the queried one has no data either, or the cluster has no leader yet."""
    token_hash: int
    """Of the queried member's --initial-cluster-token; 0 if its version does not report it."""

    def has_other_token(self, token: str, cluster_id: int) -> bool:
        """Whether a node with this token, whose flags give `cluster_id`, belongs to another cluster. Members that were added or
        restored may run with any token, so ids that were computed from `token` count, too.
        """
        return (
            self.token_hash not in {0, token_hash(token)}
            and self.cluster_id != cluster_id
            and all(member_id(member.peerURLs, token) != member.ID for member in self.members)
        )


def find_by_peer_urls(peer_urls: Iterable[str], members: Iterable[Member]) -> Member | None:
    """Returns the member with exactly these peer URLs."""
    wanted = set(peer_urls)
    return next((member for member in members if set(member.peerURLs) == wanted), None)


class UnstartedNode:
    """Responds to the peers of a node without data, and drops Raft messages."""

    def __init__(self, first_members: Iterable[Member]) -> None:
        self._first_members = list(first_members)

    def roster(self) -> tuple[Iterable[Member], Iterable[int]]:
        return self._first_members, ()

    def receive(self, message: Message) -> None:
        """Drops the message: the node neither votes nor acknowledges anything."""

    def rpc_received(self, message: PeerRequest | PeerResponse) -> None:
        """Drops the message."""

    def peer_disconnected(self, node_id: int) -> None:
        """No-op."""

    def peer_unreachable(self, node_id: int) -> None:
        """No-op."""

    def removed_from_cluster(self) -> None:
        """No-op: the node has not connected to any member."""

    async def receive_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:  # noqa: ARG002 (TransportHandler's signature)
        raise PeerError("this node has not started yet")


async def find_existing_cluster(
    config: ServerConfig, identity: Identity, first_members: Iterable[Member]
) -> ReportedCluster | None:
    """Returns the cluster that the other members have formed; None if this node may start as the first member `identity`.

    Raises:
        ConfigError: the node cannot listen on its peer URLs.
    """
    if len(config.members) == 1:
        return None
    tls = ensure_certificate(config.peer_tls, config)
    async with asyncio.TaskGroup() as tasks:
        this = LocalNode(identity.cluster_id, identity.node_id, __version__, token_hash(config.initial_cluster_token))
        peers = TcpTransport(this, tasks, server_tls=ServerTLS(tls) if tls else None)
        try:
            for url in listening_urls(config.listen_peer_urls, "listen-peer-urls"):
                with listening_on(url, "listen-peer-urls", config.peer_tls):
                    await peers.listen(url.host, url.port, UnstartedNode(first_members), secure=url.scheme == "https")
            survey = _ClusterSurvey(config, identity, ClientTLS(tls).context if tls else None)
            return await survey.run()
        finally:
            await peers.close()


class _ClusterSurvey:
    """Queries all other members of --initial-cluster until their responses decide."""

    def __init__(self, config: ServerConfig, identity: Identity, tls: Callable[[], SSLContext] | None) -> None:
        self._identity = identity
        self._tls = tls
        self._token = config.initial_cluster_token
        self._own_urls = config.members[config.name]
        self._silent = {name: urls for name, urls in config.members.items() if name != config.name}
        """Members that have not responded yet."""
        self._majority = len(config.members) // 2 + 1
        self._size = len(config.members)
        self._reasons: dict[str, str] = {}

    async def run(self) -> ReportedCluster | None:
        now = asyncio.get_running_loop().time
        pause, next_warning_at, majority_since = FIRST_PAUSE_S, now() + SILENCE_S, None
        while True:
            for reported in await asyncio.gather(*(self._request_view(name) for name in self._silent)):
                if reported is not None and not self._expects_first_start(reported):
                    return reported
            if not self._silent:
                return None
            if self._size - len(self._silent) >= self._majority:
                majority_since = majority_since or now()
                if now() - majority_since >= RESPONSE_TIMEOUT_S:
                    return None
            elif now() >= next_warning_at:
                log.warning("waiting for a majority of --initial-cluster before the first start", silent=self._reasons)
                next_warning_at = now() + REPEAT_S
            await asyncio.sleep(pause)
            pause = min(pause * 1.5, LAST_PAUSE_S)

    async def _request_view(self, name: str) -> ReportedCluster | None:
        """Returns the response of a member, or None if there is none yet."""
        for url in self._silent[name]:
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    hello, members = await fetch_members(url, self._tls)
            except (OSError, ValueError, EOFError, DecodeError, PeerError) as error:  # TimeoutError is an OSError
                self._reasons[name] = f"{url}: {str(error) or 'no response'}"
            else:
                reported = ReportedCluster(hello.cluster_id, members, hello.token_hash)
                if reported.has_other_token(self._token, self._identity.cluster_id):  # it is no part of this node's majority
                    self._reasons[name] = f"{url}: it has another --initial-cluster-token"
                else:
                    del self._silent[name]
                    self._reasons.pop(name, None)
                return reported
        return None

    def _expects_first_start(self, reported: ReportedCluster) -> bool:
        if not any(member.clientURLs for member in reported.members):
            return True
        if reported.cluster_id != self._identity.cluster_id:
            return False
        own = find_by_peer_urls(self._own_urls, reported.members)
        return own is not None and not own.clientURLs and self._identity.node_id == own.ID
