"""Runs `raftkv migrate`, and the data that it copies."""

from raftkv.pb import kv
from raftkv_chaos.rigs.server_cluster import ServerCluster


def migrate(old: ServerCluster, new: ServerCluster, *options: str) -> list[str]:
    return ["--endpoints", ",".join(new.endpoints), "migrate", "--from", ",".join(old.endpoints), *options]


def orders(found: list[kv.KeyValue]) -> tuple[list[bytes], list[bytes]]:
    """Keys by creation, and by last change; those of one revision by name."""
    created = sorted(found, key=lambda one: (one.create_revision, one.key))
    changed = sorted(found, key=lambda one: (one.mod_revision, one.key))
    return [one.key for one in created], [one.key for one in changed]
