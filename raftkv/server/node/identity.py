"""Determines the node's identity: from its data, or by creating or joining a cluster."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import structlog

from raftkv._cluster.config import WILDCARDS, ServerConfig
from raftkv._cluster.tls import ClientTLS
from raftkv._runtime.setting_text import misplaced_data
from raftkv.errors import ConfigError
from raftkv.pb.rpc import Member
from raftkv.server.node.addresses import check_peer_urls
from raftkv.server.node.client_server import check_ports
from raftkv.server.node.component_settings import ensure_certificate
from raftkv.server.node.forced_start import allow_forcing_again, force_once
from raftkv.server.node.formation import find_by_peer_urls, find_existing_cluster
from raftkv.server.peer.discovery import check_versions, discover_cluster
from raftkv.server.replica.bootstrap import (
    bootstrap_cluster,
    cluster_id,
    find_added_member,
    first_members,
    join_cluster,
    member_id,
)
from raftkv.server.state.members import Members
from raftkv.server.storage.data_dir import refuse_data_of_etcd
from raftkv.server.storage.engine import Engine
from raftkv.server.storage.identity import Identity, read_directory_ids, read_identity
from raftkv.server.storage.overlay import Overlay

log = structlog.get_logger(__name__)


async def load_or_create_identity(engine: Engine, config: ServerConfig) -> Identity:
    """Returns the identity in the node's data. Without data, the node becomes a first member of a new cluster, or joins an
    existing one.

    Raises:
        ConfigError: the node has no data and cannot become a member, or its data was restored for another cluster.
    """
    found = read_identity(engine)
    if found is not None:
        if not read_directory_ids(engine) and (problem := misplaced_data(str(config.directory))):  # restored, and never started
            raise ConfigError(f"--data-dir: {problem}")
        if config.force_new_cluster:
            await force_once(engine, config, found)
        else:
            allow_forcing_again(engine, config.directory)
            _check_restored_alone(engine, config, found)
        return found
    if config.force_new_cluster:
        raise ConfigError(f"--force-new-cluster: {config.directory} has no data of a member")
    if config.data_dir is None:  # an earlier start may have left the default directory without a member
        refuse_data_of_etcd(Path(f"{config.name}.etcd"))
    config.check_initial_cluster()
    check_peer_urls(config)
    await check_ports(config)  # before a first start that fails has recorded URLs that will be corrected
    if config.initial_cluster_state == "existing":
        return await join(engine, config)
    members = first_members(config.members, config.initial_cluster_token)
    own = member_id((str(url) for url in config.peer_urls), config.initial_cluster_token)
    identity = Identity(cluster_id(members), own, config.name)
    formed = await find_existing_cluster(config, identity, members.values())
    if formed is None:
        bootstrap_cluster(engine, identity, list(members.values()))
        return identity
    if formed.has_other_token(config.initial_cluster_token, identity.cluster_id):
        raise ConfigError(
            f"--initial-cluster-token: cluster {formed.cluster_id:x}, which runs at the URLs of --initial-cluster, has another token "
            f"than {config.initial_cluster_token!r}; to join it, use the token of its members; for a new cluster, stop them or use "
            "other URLs"
        )
    _check_added_urls(config, formed.members)
    if config.initial_cluster_state != "auto":
        raise ConfigError(_why_not_new(config, formed.members))
    from raftkv.server.node.rejoining import become_member  # noqa: PLC0415 (rarely needed, and slow to load the client)

    await become_member(config, formed.members)
    return await join(engine, config)


def _check_restored_alone(engine: Engine, config: ServerConfig, identity: Identity) -> None:
    """Rejects the first start of a restored cluster of one with the flags of a larger cluster: it would accept writes that the
    other members never see. Later starts ignore --initial-cluster, as in etcd.
    """
    members = Members(Overlay(engine))
    members.load()
    own = members.by_id.get(identity.node_id)
    others = [name for name in config.members if name != config.name]
    if len(members.by_id) > 1 or own is None or own.clientURLs or len(config.members) == 1:
        return
    raise ConfigError(
        f"--initial-cluster: names {', '.join(others)}, but {config.directory} was restored as a new cluster with one member, which "
        f"would accept writes that they never see. To replace a member of a running cluster no snapshot is needed: remove "
        f"{config.directory} and start this member with --initial-cluster-state auto. To restore a whole cluster, run `raftkv snapshot "
        "restore` for each member with its --name, --initial-advertise-peer-urls and --initial-cluster. To run this member alone, "
        "start it without --initial-cluster"
    )


def warn_about_peer_urls(config: ServerConfig, own: Member) -> None:
    """Warns if the other members connect to other URLs than the settings say: a cluster keeps those of the first start."""
    urls = {str(url) for url in config.peer_urls if url.host not in WILDCARDS}
    if urls and urls != set(own.peerURLs):
        log.warning(
            "the cluster knows this node by other peer URLs than its settings",
            known=",".join(own.peerURLs),
            settings=",".join(sorted(urls)),
            to_change=f"raftkv member update {own.ID:x} --peer-urls={','.join(sorted(urls))}",
        )


async def check_peers(config: ServerConfig, others: Iterable[Member]) -> None:
    """Raises ConfigError beside a member that is too old. Call it before the replica starts, which could stop such a member."""
    settings = ensure_certificate(config.peer_tls, config)
    urls = [member.peerURLs[0] for member in others if member.peerURLs]
    await check_versions(urls, ClientTLS(settings) if settings else None, config.election_timeout / 1000)


async def join(engine: Engine, config: ServerConfig) -> Identity:
    """Joins the cluster of --initial-cluster as the member that was added for this node."""
    settings = ensure_certificate(config.peer_tls, config)
    tls = ClientTLS(settings) if settings else None
    mine = [str(url) for url in config.peer_urls]
    others = [url for urls in config.members.values() for url in urls if url not in mine]

    def choose(members: Sequence[Member]) -> Member:
        _check_added_urls(config, members)
        own = find_by_peer_urls(mine, members)
        if own is not None and own.name:
            raise ConfigError(_how_to_replace(config, own, members))
        known = config.members
        if config.initial_cluster_state == "auto":  # the cluster may have changed since the settings were written
            known = {f"{member.ID:x}": tuple(member.peerURLs) for member in members}
        return find_added_member(mine, known, members)

    found = await discover_cluster(others, tls, choose)
    identity = Identity(found.cluster_id, found.own.ID, config.name)
    join_cluster(engine, identity, found.members)
    return identity


def _check_added_urls(config: ServerConfig, members: Sequence[Member]) -> None:
    """Raises ConfigError if this node seems to have been added with other URLs than its own, such as those for clients."""
    mine = [str(url) for url in config.peer_urls]
    others = {url for name, urls in config.members.items() if name != config.name for url in urls}
    unstarted = [member for member in members if not (member.name or member.clientURLs or others & set(member.peerURLs))]
    if config.initial_cluster_state == "auto":  # nodes on other machines may be adding themselves
        hosts = {urlsplit(url).hostname for url in mine}
        unstarted = [member for member in unstarted if any(urlsplit(url).hostname in hosts for url in member.peerURLs)]
    if not unstarted or find_by_peer_urls(mine, members) is not None:
        return
    added = unstarted[0]
    update = _command(members, mine, f"member update {added.ID:x} --peer-urls={','.join(mine)}")
    raise ConfigError(
        f"the cluster has no member at {', '.join(mine)}, but member {added.ID:x} was added at {', '.join(added.peerURLs)} and has "
        f"never started; if that is this one, run `{update}`, otherwise start or remove that member first; then start this member "
        "with --initial-cluster-state existing"
    )


def _why_not_new(config: ServerConfig, members: Sequence[Member]) -> str:
    """Returns why a node without data cannot start as a first member, and what to do, in one line."""
    mine = [str(url) for url in config.peer_urls]
    own = find_by_peer_urls(mine, members)
    if own is None:
        add = _command(members, mine, f"member add {config.name} --peer-urls={','.join(mine)}")
        return (
            f"--initial-cluster-state: the cluster has been formed without a member at {', '.join(mine)}; "
            f"run `{add}`, then start this member with --initial-cluster-state existing"
        )
    if own.clientURLs:
        return _how_to_replace(config, own, members)
    return (
        f"--initial-cluster-state: the cluster has been formed, and this member was added to it as {own.ID:x}; "
        "start it with --initial-cluster-state existing"
    )


def _how_to_replace(config: ServerConfig, own: Member, members: Sequence[Member]) -> str:
    remove = _command(members, own.peerURLs, f"member remove {own.ID:x}")
    add = _command(members, own.peerURLs, f"member add {config.name} --peer-urls={','.join(own.peerURLs)}")
    return (
        f"--data-dir: {config.directory} has no data, but member {own.ID:x} ({own.name}) has run before and must not vote without what "
        f"it has promised; run `{remove} && {add}`, then start this member with --initial-cluster-state existing "
        "(with --initial-cluster-state auto it does all of this itself)"
    )


def _command(members: Sequence[Member], own_urls: Sequence[str], command: str) -> str:
    """Returns a command line with the endpoints of the other members."""
    endpoints = [url for member in members if set(member.peerURLs) != set(own_urls) for url in member.clientURLs]
    return f"raftkv --endpoints={','.join(endpoints)} {command}" if endpoints else f"raftkv {command}"
