"""Runs etcdctl 3.5.1, and removes the fields from its output that differ between clusters."""

import json
import os
import subprocess
from collections.abc import Sequence
from typing import Any

from raftkv_chaos.rigs.etcd import ETCDCTL
from raftkv_chaos.rigs.server_cluster import ServerCluster

TIMEOUT_S = 30


class EtcdctlFailedError(AssertionError):
    """A command has failed."""


def etcdctl(cluster: ServerCluster, *arguments: str, stdin: str = "") -> str:
    """Runs a command with all endpoints of the cluster, and returns its output."""
    command = [str(ETCDCTL), f"--endpoints={','.join(cluster.endpoints)}", *arguments]
    done = subprocess.run(
        command,
        input=stdin,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
        env={**os.environ, "ETCDCTL_API": "3", "ETCDCTL_COMMAND_TIMEOUT": "20s"},
    )
    if done.returncode:
        raise EtcdctlFailedError(f"etcdctl {' '.join(arguments)} ended with {done.returncode}: {done.stderr}")
    return done.stdout


def etcdctl_json(cluster: ServerCluster, *arguments: str, stdin: str = "") -> Any:
    """Like `etcdctl`, but returns the parsed JSON output without cluster id, member id and Raft term."""
    return _without_identity(json.loads(etcdctl(cluster, *arguments, "--write-out=json", stdin=stdin)))


def table_rows(output: str) -> Sequence[list[str]]:
    """Returns the cells of a table, without its header."""
    lines = [line for line in output.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[1:]]


def _without_identity(value: Any) -> Any:
    if isinstance(value, dict):
        kept = {name: _without_identity(inner) for name, inner in value.items()}
        return {name: inner for name, inner in kept.items() if name not in {"cluster_id", "member_id", "raft_term"}}
    return [_without_identity(inner) for inner in value] if isinstance(value, list) else value
