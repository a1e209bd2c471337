"""Finds out whether a node without data may start as a first member of a cluster.

A first member votes with an empty log. A node that has voted before and has lost its data must not do that: together with
another member it could elect a leader that lacks an acknowledged entry. So a node without data first queries the other members
of --initial-cluster, and raftkv._cluster.membership decides by their responses.

As in etcd, a member has run if the others know its client URLs (server/etcdserver/cluster_util.go, isMemberBootstrapped).
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import NamedTuple

import structlog
from google.protobuf.message import DecodeError

from raftkv import __version__
from raftkv._cluster.config import ServerConfig
from raftkv._cluster.membership import Action, Answer, Decision, WithoutData, decide
from raftkv._cluster.tls import ClientTLS, ServerTLS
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

log = structlog.get_logger(__name__)

RESPONSE_TIMEOUT_S = 2.0
QUERY_ROUND_TRIPS = 3
"""TCP, TLS and the query. Raft works with round trips of up to an election timeout, so the first start must, too."""
FIRST_PAUSE_S = 0.05
LAST_PAUSE_S = 0.5
SILENCE_S = 1.0
"""After this time the node logs what it waits for."""
REPEAT_S = 60.0
IF_SILENT = (
    "start them with the same --initial-cluster, because one of them may have the cluster's data; if this is the first start of the "
    "cluster, --initial-cluster-state new or --form-with-majority forms it without them"
)
IF_OTHER_DATA = (
    "to keep its data, run `raftkv snapshot restore` for this member too, with the same file and --initial-cluster; to begin without "
    "it, stop that member and move its data directory away"
)


class ReportedCluster(NamedTuple):
    """The cluster as one member sees it."""

    cluster_id: int
    members: Sequence[Member]
    """If no member has client URLs, the queried one has no data either, or the cluster has no leader yet."""
    token_hash: int
    """Of the queried member's --initial-cluster-token."""

    def has_other_token(self, token: str, cluster_id: int) -> bool:
        """Whether a node with this token, whose flags give `cluster_id`, belongs to another cluster. Members that were added or
        restored may run with any token, so ids that were computed from `token` count, too.
        """
        return (
            self.token_hash != token_hash(token)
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

    def peer_down(self, node_id: int) -> None:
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
            survey = _ClusterSurvey(config, identity, ClientTLS(tls) if tls else None)
            return await survey.run()
        finally:
            await peers.close()


def response_timeout_s(config: ServerConfig) -> float:
    """After this time a queried member counts as silent."""
    return max(RESPONSE_TIMEOUT_S, QUERY_ROUND_TRIPS * config.election_timeout / 1000)


def _has_set_data_aside(config: ServerConfig) -> bool:
    """The node does so in removal.py, and its keeper in raftkv.embed.keeper."""
    directory = config.directory.resolve()
    return any(each.name.startswith(f"{directory.name}.removed-") for each in directory.parent.glob("*.removed-*"))


class _ClusterSurvey:
    """Queries all other members of --initial-cluster until their responses decide."""

    def __init__(self, config: ServerConfig, identity: Identity, tls: ClientTLS | None) -> None:
        self._identity = identity
        self._tls = tls
        self._timeout_s = response_timeout_s(config)
        self._token = config.initial_cluster_token
        self._own_urls = config.members[config.name]
        self._others = {name: urls for name, urls in config.members.items() if name != config.name}
        self._accepts_majority = config.initial_cluster_state == "new" or config.form_with_majority
        self._was_member = config.initial_cluster_state == "auto" and _has_set_data_aside(config)
        self._reported: dict[str, ReportedCluster] = {}
        self._reasons: dict[str, str] = {}
        """Why a member does not count."""

    async def run(self) -> ReportedCluster | None:
        now = asyncio.get_running_loop().time
        pause, next_warning_at, changed_at = FIRST_PAUSE_S, now() + SILENCE_S, now()
        answers: dict[str, Answer] = {}
        while True:
            before, responses = answers, await asyncio.gather(*map(self._request, self._others))
            answers = {name: each for name, each in zip(self._others, responses, strict=True) if each is not None}
            if answers.keys() != before.keys():
                pause, next_warning_at, changed_at = FIRST_PAUSE_S, now() + SILENCE_S, now()
            decision = decide(
                WithoutData(
                    size=len(self._others) + 1,
                    answers=answers,
                    accepts_majority=self._accepts_majority,
                    was_member=self._was_member,
                    unchanged_s=now() - changed_at,
                )
            )
            if decision.action is not Action.WAIT:
                return self._reported[decision.member] if decision.action is Action.JOIN else None
            if now() >= next_warning_at:
                self._warn(decision)
                next_warning_at = now() + REPEAT_S
            await asyncio.sleep(pause)
            pause = min(pause * 1.5, LAST_PAUSE_S)

    async def _request(self, name: str) -> Answer | None:
        for url in self._others[name]:
            try:
                async with asyncio.timeout(self._timeout_s):
                    hello, members = await fetch_members(url, self._tls)
            except (OSError, ValueError, EOFError, DecodeError, PeerError) as error:  # TimeoutError is an OSError
                self._reasons[name] = f"{url}: {str(error) or 'no response'}"
                continue
            started = any(member.clientURLs for member in members)
            if hello.source == self._identity.node_id and not started:
                self._reasons[name] = f"{url}: it leads to this member"
                continue
            self._reported[name] = reported = ReportedCluster(hello.cluster_id, members, hello.token_hash)
            self._reasons.pop(name, None)
            if not (same := hello.cluster_id == self._identity.cluster_id):
                has_other_token = reported.has_other_token(self._token, self._identity.cluster_id)
                self._reasons[name] = f"{url}: it has another --initial-cluster{'-token' if has_other_token else ''}"
            return Answer(
                hello.source,
                same_cluster=same,
                has_data=bool(hello.directory_ids),
                started=started,
                expects=self._expects_first_start(members),
            )
        return None

    def _expects_first_start(self, members: Iterable[Member]) -> bool:
        own = find_by_peer_urls(self._own_urls, members)
        return own is not None and not own.clientURLs and self._identity.node_id == own.ID

    def _warn(self, decision: Decision) -> None:
        waiting = "waiting for the members of --initial-cluster before the first start"
        if decision.member:
            log.warning(waiting, member=decision.member, reason=decision.reason, remedy=IF_OTHER_DATA)
        elif self._was_member:
            log.warning(waiting, silent=self._reasons, remedy="start them: this member has run before, so the cluster exists")
        elif not self._accepts_majority:
            log.warning(waiting, silent=self._reasons, remedy=IF_SILENT)
        elif 2 * len(self._reasons) > len(self._others):
            log.warning("waiting for a majority of --initial-cluster before the first start", silent=self._reasons)
