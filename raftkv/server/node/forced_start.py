"""--force-new-cluster, which is easily left in a unit: it acts once, and only while no other member runs.

A supervisor repeats a refused start until the others are down for a moment. So a refusal lasts, until the operator deletes MARK or
starts the member without the flag.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

import structlog

from raftkv._cluster.config import ServerConfig
from raftkv._cluster.tls import ClientTLS
from raftkv._runtime.atomic_file import replace_file
from raftkv.errors import ConfigError, PeerError
from raftkv.pb.rpc import Member
from raftkv.server.node.component_settings import ensure_certificate
from raftkv.server.node.formation import response_timeout_s
from raftkv.server.peer.discovery import fetch_members
from raftkv.server.replica.bootstrap import FORCED_ROW, force_new_cluster
from raftkv.server.state.members import Members
from raftkv.server.storage.data_dir import sync_directory
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.identity import Identity
from raftkv.server.storage.overlay import Overlay

log = structlog.get_logger(__name__)

MARK = "force-refused"


async def force_once(engine: Engine, config: ServerConfig, identity: Identity) -> None:
    """For a start with the flag. Raises ConfigError."""
    if engine.get(Table.META, FORCED_ROW) is not None:
        log.warning("--force-new-cluster is ignored, because it has acted already", to_force_again="start once without it")
        return
    mark = config.directory / MARK
    if mark.exists():
        raise _refusal("another member still ran at an earlier start with this flag", mark)
    members = Members(Overlay(engine))
    members.load()
    others = [member for member in members.by_id.values() if identity.node_id != member.ID]
    settings = ensure_certificate(config.peer_tls, config)
    tls = ClientTLS(settings) if settings else None
    urls = await asyncio.gather(*(_running_at(member, identity, tls, response_timeout_s(config)) for member in others))
    if running := ", ".join(filter(None, urls)):
        refusal = _refusal(f"the cluster still runs at {running}", mark)
        replace_file(mark, f"{refusal}\n".encode(), only_writer=True)
        sync_directory(config.directory)
        raise refusal
    log.warning("forcing a new cluster with this node as its only member", member=f"{identity.node_id:x}")
    force_new_cluster(engine, identity)


def allow_forcing_again(engine: Engine, directory: Path) -> None:
    """For a start without the flag."""
    (directory / MARK).unlink(missing_ok=True)
    if engine.get(Table.META, FORCED_ROW) is not None:
        batch = Batch()
        batch.delete(Table.META, FORCED_ROW)
        engine.write(batch, sync=True)


def _refusal(reason: str, mark: Path) -> ConfigError:
    return ConfigError(
        f"--force-new-cluster: {reason}, so writes could be lost. Start without this flag. If the quorum is lost for good, stop all "
        f"other members, then delete {mark}, and repeat this start"
    )


async def _running_at(member: Member, own: Identity, tls: ClientTLS | None, timeout_s: float) -> str:
    """The URL at which a node with data of this cluster responds, or ""."""
    for url in member.peerURLs:
        with suppress(OSError, ValueError, EOFError, PeerError):  # TimeoutError is an OSError
            async with asyncio.timeout(timeout_s):
                hello, _ = await fetch_members(url, tls)
            if hello.cluster_id == own.cluster_id and hello.directory_ids:
                return url
    return ""
