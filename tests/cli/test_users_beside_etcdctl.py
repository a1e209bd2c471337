"""The commands about users, roles and authentication: given to etcdctl 3.5.1 and to raftkv, each with an etcd of its own, they
print the same. What etcdctl prints is the same with raftkv behind it, too.
"""

import io
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv_chaos.rigs.etcd import ETCDCTL, EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_cli.main import run
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

OPTIONS = {"bcrypt-cost": "4"}
MASK = re.compile(rb'("(?:cluster_id|member_id|raft_term|ClusterID|MemberID|RaftTerm)" ?: ?)\d+')
ROOT = ("--user", "root:pw")


class Step(NamedTuple):
    """A command line, and what stdin says."""

    arguments: tuple[str, ...]
    stdin: bytes = b""


class Printed(NamedTuple):
    """What a program printed, and whether it failed."""

    output: bytes
    failed: bool


def step(*arguments: str, stdin: bytes = b"") -> Step:
    return Step(arguments, stdin)


STEPS = [
    step("auth", "status"),
    step("auth", "enable"),
    step("user", "add", "root:pw"),
    step("user", "add", "u", "--new-user-password", "x"),
    step("user", "add", "v", "--interactive=false", stdin=b"secret\n"),
    step("user", "add", "w", "--no-password"),
    step("user", "add", "x", stdin=b"a\na\n"),
    step("user", "add", "y", stdin=b"a\nb\n"),
    step("user", "add", "w:x", "--no-password"),
    step("user", "add", ":x"),
    step("user", "add", "u:x"),
    step("user", "add", "u1:x", "-w", "json"),
    step("user", "add", "u2:x", "-w", "fields"),
    step("user", "add"),
    step("role", "add", "r"),
    step("role", "add", "r"),
    step("role", "add", "r2", "-w", "json"),
    step("role", "add", "r3", "-w", "fields"),
    step("role", "grant-permission", "r", "read", "k"),
    step("role", "grant-permission", "r", "readwrite", "k", "m"),
    step("role", "grant-permission", "r", "write", "p/", "--prefix"),
    step("role", "grant-permission", "r", "read", "z", "--from-key"),
    step("role", "grant-permission", "r", "READ", "a"),
    step("role", "grant-permission", "r", "bad", "a"),
    step("role", "grant-permission", "r", "read", "", "--prefix"),
    step("role", "grant-permission", "r", "read", "q", "r", "--prefix"),
    step("role", "grant-permission", "r", "read", "q", "--from-key", "--prefix"),
    step("role", "grant-permission", "r", "read"),
    step("role", "grant-permission", "r", "read", "\u00ff", "--prefix"),
    step("role", "grant-permission", "r", "read", "j", "-w", "json"),
    step("role", "grant-permission", "r", "read", "j", "-w", "fields"),
    *(
        step(*command, "-w", form)
        for command in (("role", "get", "r"), ("role", "list"))
        for form in ("simple", "json", "fields")
    ),
    *(step(*command, "-w", form) for command in (("user", "list"), ("user", "get", "u")) for form in ("simple", "json")),
    step("role", "get", "r", "--hex"),
    step("role", "get", "nothing"),
    step("role", "get", "r", "r2"),
    step("user", "grant-role", "u", "r"),
    step("user", "grant-role", "u", "r2", "-w", "json"),
    step("user", "grant-role", "u", "r3", "-w", "fields"),
    step("user", "grant-role", "u", "nothing"),
    step("user", "get", "u"),
    step("user", "get", "u", "--detail"),
    step("user", "get", "u", "--detail", "-w", "json"),
    step("user", "get", "nobody"),
    step("user", "revoke-role", "u", "r3"),
    step("user", "revoke-role", "u", "r3"),
    step("user", "revoke-role", "u", "r2", "-w", "json"),
    step("user", "passwd", "u", "--interactive=false", stdin=b"new\n"),
    step("user", "passwd", "u", stdin=b"new\nnew\n"),
    step("user", "passwd", "nobody", "--interactive=false", stdin=b"new\n"),
    step("role", "revoke-permission", "r", "k"),
    step("role", "revoke-permission", "r", "k", "m", "-w", "json"),
    step("role", "revoke-permission", "r", "p/", "--prefix"),
    step("role", "revoke-permission", "r", "z", "--from-key"),
    step("role", "revoke-permission", "r", "nothing"),
    step("role", "revoke-permission", "r", "j", "-w", "fields"),
    step("role", "revoke-permission", "r", "", "--prefix"),
    step("role", "grant-permission", "r", "readwrite", "k"),
    step("role", "delete", "r2"),
    step("role", "delete", "r3", "-w", "json"),
    step("role", "delete", "nothing"),
    step("user", "delete", "u1"),
    step("user", "delete", "u2", "-w", "fields"),
    step("user", "delete", "nobody"),
    step("auth", "enable"),
    step("auth", "enable"),
    step("auth", "status"),
    step("auth", "status", *ROOT),
    step("auth", "status", "--user", "root", "--password", "pw", "-w", "json"),
    step("auth", "status", "--user", "root:wrong"),
    step("auth", "status", "--user", "root", stdin=b"pw\n"),
    step("put", "k", "v", "--user", "u:new"),
    step("get", "k", "--user", "u:new"),
    step("get", "k"),
    step("get", "", "--prefix", "--user", "u:new"),
    step("get", "", "--prefix", *ROOT),
    step("user", "get", "u", "--user", "u:new"),
    step("user", "delete", "root", *ROOT),
    step("auth", "disable", "--user", "u:new"),
    step("auth", "disable", *ROOT, "-w", "json"),
    step("auth", "disable"),
    step("auth", "disable", "extra"),
    step("auth", "status"),
]


def etcdctl(cluster: ServerCluster, step: Step) -> Printed:
    command = [str(ETCDCTL), f"--endpoints={cluster.endpoints[0]}", *step.arguments]
    done = subprocess.run(command, input=step.stdin, capture_output=True, check=False, timeout=30)
    return Printed(MASK.sub(rb"\1N", done.stdout), done.returncode != 0)


@pytest.fixture
def raftkv(
    capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> Callable[[ServerCluster, Step], Printed]:
    def run_step(cluster: ServerCluster, step: Step) -> Printed:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(step.stdin)))
        code = run([*step.arguments, f"--endpoints={cluster.endpoints[0]}"])
        return Printed(MASK.sub(rb"\1N", capfdbinary.readouterr().out), code != 0)

    return run_step


def start_etcd(directory: Path) -> ServerCluster:
    return EtcdCluster(directory, options=OPTIONS | {"unsafe-no-fsync": "true"})


@pytest.fixture(scope="module")
def expected(tmp_path_factory: pytest.TempPathFactory) -> list[Printed]:
    """The output of etcdctl for each step, with a server of etcd."""
    with start_etcd(tmp_path_factory.mktemp("expected")) as etcd:
        return [etcdctl(etcd, each) for each in STEPS]


def differences(expected: list[Printed], run_step: Callable[[Step], Printed]) -> list[str]:
    found = [(each, wanted, run_step(each)) for each, wanted in zip(STEPS, expected, strict=True)]
    return [f"{' '.join(each.arguments)}:\n{wanted}\n{actual}" for each, wanted, actual in found if wanted != actual]


def test_raftkv_prints_what_etcdctl_prints(
    expected: list[Printed], raftkv: Callable[[ServerCluster, Step], Printed], tmp_path: Path
) -> None:
    with start_etcd(tmp_path) as etcd:
        assert differences(expected, lambda each: raftkv(etcd, each)) == []


def test_etcdctl_prints_the_same_with_raftkv_behind_it(expected: list[Printed], tmp_path: Path) -> None:
    with RaftkvCluster(tmp_path, options=OPTIONS) as ours:
        assert differences(expected, lambda each: etcdctl(ours, each)) == []
