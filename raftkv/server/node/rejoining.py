"""Makes a node without data a member of an existing cluster (--initial-cluster-state auto).

    a member with this node's peer URLs has run before    its data is lost: removed, then as in the next line
    there is no member with these peer URLs               added
    it was added and has not run                          nothing to do: the node joins

Each step is a membership change, which the leader checks and a quorum commits, as if an operator had requested it. A node that
stops between two steps continues with the next one when it starts again.
"""

import asyncio
import os
from collections.abc import Sequence
from typing import Protocol

import structlog

from raftkv._cluster.config import ServerConfig
from raftkv._cluster.tls import ClientTLS
from raftkv._runtime.setting_text import clean_text
from raftkv.client import Client, TLSConfig
from raftkv.errors import ConfigError, NotAllowedError, RaftKVError
from raftkv.pb.rpc import Member, MemberListResponse
from raftkv.server.node.component_settings import ensure_certificate
from raftkv.server.node.formation import find_by_peer_urls
from raftkv.server.peer.discovery import fetch_members

log = structlog.get_logger(__name__)

PAUSE_S = 1.0
CONFIRM_S = 8.0
"""For each of two steps, which are not retried, and may each need a slow DNS lookup."""
REMEDY = (
    "start the members that are down; remove one that is lost for good with `raftkv member list` and `raftkv member remove ID`"
)


class MembershipClient(Protocol):
    """The client methods that change the members."""

    async def members(self) -> MemberListResponse: ...
    async def member_add(self, peer_urls: Sequence[str], *, learner: bool = False) -> object: ...
    async def member_remove(self, member: int) -> object: ...


async def become_member(config: ServerConfig, members: Sequence[Member]) -> None:
    """Returns when the cluster has a member with this node's peer URLs that has not run yet.

    Raises:
        ConfigError: the cluster requires authentication, and the node's user may not change members.
    """
    async with _client(config, members) as client:
        await replace_member(client, [str(url) for url in config.peer_urls])


async def replace_member(client: MembershipClient, urls: Sequence[str]) -> None:
    """As `become_member`, for a node with these peer URLs. Retries while the others have no quorum, or reject the change
    because a member is silent.
    """
    reasons: set[str] = set()
    learner = False
    while True:
        try:
            own = find_by_peer_urls(urls, (await client.members()).members)
            if own is not None and not (own.clientURLs or own.name):  # a first member has its name before it runs
                return
            if own is None:
                log.warning("adding this node to the cluster", peer_urls=urls)
                await client.member_add(urls, learner=learner)
            else:
                log.warning("removing the member that has lost its data", member=f"{own.ID:x}", name=own.name)
                learner = own.isLearner
                await client.member_remove(own.ID)
            continue
        except NotAllowedError as error:
            raise ConfigError(
                f"--initial-cluster-state auto: the cluster rejects changes of its members: {error}; "
                "set RAFTKV_USER and RAFTKV_PASSWORD to a user with the role root, or, with --client-cert-auth, grant that role to "
                "the common name of --cert-file (raftkv-member, if `raftkv cert` has created it)"
            ) from error
        except RaftKVError as error:
            if str(error) not in reasons:
                reasons.add(str(error))
                log.warning("cannot join the cluster yet", reason=str(error), remedy=REMEDY)
        await asyncio.sleep(PAUSE_S)


async def confirmed_members(config: ServerConfig) -> list[Sequence[Member]]:
    """The members according to each other node of --initial-cluster that has a quorum."""
    settings = ensure_certificate(config.peer_tls, config)

    async def request(url: str) -> Sequence[Member]:
        try:
            async with asyncio.timeout(CONFIRM_S):
                hello, members = await fetch_members(url, ClientTLS(settings) if settings else None)
            async with _client(config, [each for each in members if hello.source == each.ID]) as client:
                return (await client.members(timeout=CONFIRM_S)).members
        except (OSError, EOFError, RaftKVError) as error:  # TimeoutError is an OSError
            log.warning("cannot confirm the removal of this member", peer=url, reason=str(error) or "no quorum responds")
            return ()

    others = [urls[0] for name, urls in config.members.items() if name != config.name]
    return [each for each in await asyncio.gather(*map(request, others)) if each]


def _client(config: ServerConfig, members: Sequence[Member]) -> Client:
    """Returns a client of the other members, with the node's own certificate if they use TLS."""
    mine = {str(url) for url in config.peer_urls}
    endpoints = [url for member in members if not mine & set(member.peerURLs) for url in member.clientURLs]
    if not endpoints:
        raise ConfigError("--initial-cluster-state auto: no member of the cluster has client URLs")
    if config.peer_always_tls:  # a member that has not started since has its earlier URLs
        endpoints = [url.replace("http://", "https://") for url in endpoints]
    tls = None
    if all(url.startswith("https://") for url in endpoints):
        tls = TLSConfig(
            ca_file=config.trusted_ca_file, cert_file=config.cert_file, key_file=config.key_file, verify=not config.auto_tls
        )
    user, _, inline = clean_text(os.environ.get("RAFTKV_USER", "")).partition(":")
    password = os.environ.get("RAFTKV_PASSWORD", "").strip("\r\n") or inline
    return Client(
        endpoints, user=user or None, password=password, password_file=os.environ.get("RAFTKV_PASSWORD_FILE"), tls=tls
    )
