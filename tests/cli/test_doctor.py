"""Faults that are planted in real clusters, and what the doctor says of them."""

import json
import re
import socket
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import Client
from raftkv.client.jobs.calls import change
from raftkv.pb import kv, rpc
from raftkv.pb import rendezvous as pb
from raftkv.server.state.mvcc.layout import version_prefix
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from tests.cli.commands import add_learner
from tests.cluster.tls.chains import issue, write
from tests.conftest import StartCluster
from tests.harness.certificates import Authority
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

FAULTY_SERVER = Path(__file__).with_name("faulty_server.py")
FAULTS = {"node2": "version", "node3": "disk,clock"}


class FaultyCluster(RaftkvCluster):
    """Its members have faults of their own."""

    def _command(self, node: ServerNode) -> list[str]:
        command = super()._command(node)
        if node.name not in FAULTS:
            return command
        return [sys.executable, str(FAULTY_SERVER), FAULTS[node.name], *command[command.index("serve") :]]


def examine(*options: str, endpoints: list[str]) -> tuple[int, dict[str, dict[str, Any]]]:
    """The exit code, and the findings by check (and by subject, where a check has several)."""
    done = run_raftkv("--endpoints", ",".join(endpoints), *options, "doctor", "-w", "json")
    assert not done.stderr, done.stderr
    return done.returncode, {finding["check"]: finding for finding in json.loads(done.stdout)}


def put(node: ServerNode, key: bytes, value: bytes = b"") -> None:
    node.caller.ask(rpc.PutRequest(key=key, value=value))


@pytest.mark.parametrize("target", [EtcdCluster, RaftkvCluster], ids=["etcd", "raftkv"])
def test_a_healthy_cluster_has_no_findings(target: type[ServerCluster], start_cluster: StartCluster) -> None:
    cluster = start_cluster(target, size=3)
    code, findings = examine(endpoints=cluster.endpoints[:1])  # the others are found by it
    assert set(findings) <= {"slow-disk", "slow-commit", "slow-network", "busy-loop"}  # this machine may be busy
    assert code == 0 or findings


def test_a_dead_address_that_is_no_member_is_a_note(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{unused.getsockname()[1]}"
        code, findings = examine("--command-timeout=1s", endpoints=[*cluster.endpoints, dead])
    assert (findings["dead-endpoint"]["severity"], findings["dead-endpoint"]["subject"]) == ("note", dead)
    assert code == any(finding["severity"] != "note" for finding in findings.values())


def test_faults_of_single_members_are_found(start_cluster: StartCluster) -> None:
    cluster = start_cluster(FaultyCluster, size=3, options={"quota-backend-bytes": "200000"})
    leader = cluster.leader()
    for number in range(40):
        key = b"key-%d" % number
        put(leader, key, bytes(4000))
        cluster.wait_until(lambda key=key: has_key(cluster.nodes[2], key), "the slow one has it, too")  # type: ignore[misc]  # a loop variable kept
    for _ in range(5):
        pass_leadership_on(cluster)
    cluster.leader().caller.ask(rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True))
    for node in cluster.nodes:
        cluster.wait_until(lambda node=node: len(node.caller.ask(rpc.MemberListRequest()).members) == 4, "all know the learner")  # type: ignore[misc]  # a loop variable kept
    code, findings = examine(endpoints=cluster.endpoints)
    assert code == 1
    assert "0.9.1 on node2" in findings["versions"]["problem"]
    assert findings["clock-skew"]["subject"] == "node3"
    assert 60.0 < float(findings["clock-skew"]["problem"].split()[3]) <= 90.0  # less the time until its response was read
    assert findings["slow-disk"]["subject"] == "node3"
    assert "leaders" in findings["leader-changes"]["problem"]
    assert "of its quota" in findings["near-quota"]["problem"]
    assert "never started" in findings["not-started"]["problem"]
    for finding in findings.values():
        assert finding["advice"].endswith((".", ")", "disarm")) or "raftkv " in finding["advice"]


def pass_leadership_on(cluster: ServerCluster) -> None:
    leader = cluster.leader()
    other = next(node for node in cluster.nodes if node is not leader)
    target = other.caller.ask(rpc.StatusRequest()).header.member_id

    def moved() -> bool:
        leader.caller.call(rpc.MoveLeaderRequest(targetID=target))
        return cluster.leader() is not leader

    cluster.wait_until(moved, "another leads")


def test_faults_of_the_cluster_are_found(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3, options={"experimental-initial-corrupt-check": "false"})
    put(cluster.leader(), b"key", b"value")
    for node in cluster.nodes:
        cluster.wait_until(lambda node=node: has_key(node), "all have it")  # type: ignore[misc]  # a loop variable kept
    victim, killed, left = cluster.nodes
    victim.process.terminate()
    corrupt(victim.data)
    victim.start()
    cluster.wait_ready([victim])
    alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE)
    left.caller.ask(alarm)
    _, findings = examine(endpoints=cluster.endpoints)
    assert findings["divergent"]["subject"] == "node1"
    assert findings["alarm"]["problem"].startswith("NOSPACE")
    killed.kill()
    code, findings = examine(endpoints=cluster.endpoints)
    assert code == 1
    assert findings["unreachable"]["subject"] == "node2"
    assert findings["quorum-margin"]["severity"] == "warning"
    victim.kill()
    _, findings = examine("--command-timeout", "4s", endpoints=cluster.endpoints)
    assert findings["quorum-lost"]["severity"] == "critical"


@pytest.mark.exhaustive
def test_a_learner_with_other_data_is_found(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=2, options={"experimental-initial-corrupt-check": "false"})
    put(cluster.leader(), b"key", b"value")
    learner = add_learner(cluster)
    cluster.wait_until(lambda: "snapshot installed" in learner.log.read_text())
    learner.process.terminate()
    corrupt(learner.data)
    learner.start()
    cluster.wait_until(lambda: "unreachable" not in examine(endpoints=cluster.endpoints)[1])
    assert examine(endpoints=cluster.endpoints)[1]["divergent"]["subject"] == learner.name


def has_key(node: ServerNode, key: bytes = b"key") -> bool:
    response = node.caller.call(rpc.RangeRequest(key=key, serializable=True))
    return bool(response.kvs)


def corrupt(directory: Path) -> None:
    """Another value in the history of a key, past all that compares."""
    engine = RocksEngine(directory)
    try:
        (row, value), *_ = engine.scan(Table.HISTORY, version_prefix(b"key"))
        changed = kv.KeyValue.FromString(value)
        changed.value = b"eulav"
        batch = Batch()
        batch.put(Table.HISTORY, row, changed.SerializeToString())
        engine.write(batch, sync=True)
    finally:
        engine.close()


def test_doctor_reports_a_certificate_that_expires_soon(start_cluster: StartCluster, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    pair = authority.issue("server", valid=timedelta(days=5))
    cluster = start_cluster(SecureCluster, options={"cert-file": str(pair.cert), "key-file": str(pair.key)})
    code, findings = examine("--cacert", str(authority.cert), endpoints=[f"https://{cluster.endpoints[0]}"])
    assert code == 1
    assert findings["certificate"]["severity"] == "critical"
    assert "expires in 5.0 days" in findings["certificate"]["problem"]
    assert findings["single-voter"]["severity"] == "note"


class SecureCluster(RaftkvCluster):
    """Clients are served with TLS; it is ready when it listens, for the harness speaks plain text."""

    def _command(self, node: ServerNode) -> list[str]:
        return [argument.replace(f"http://{node.endpoint}", f"https://{node.endpoint}") for argument in super()._command(node)]

    def wait_ready(self, nodes: Any = None, *, timeout_s: float = 30.0) -> None:
        node = self.nodes[0]
        self.wait_until(lambda: "serving" in node.process.log_tail(), "it serves", timeout_s=timeout_s)


def test_dead_address_is_named_once():
    with Ports() as ports:
        address = f"127.0.0.1:{ports.take()}"
        assert run_raftkv(f"--endpoints={address}", "doctor").stdout.decode().count(address) == 1


def test_doctor_names_the_ca_or_its_own_certificate_before_and_after_the_expiry(start_cluster, tmp_path):
    root = issue("root", 900)
    intermediate = issue("intermediate", 800, root)
    server = write(tmp_path / "server", issue("server", 365, intermediate), intermediate)
    cluster = start_cluster(SecureCluster, options={"cert-file": str(server), "key-file": f"{server}.key"})

    def findings(*trusted, own):
        ca, cert = write(tmp_path / "ca", *trusted), write(tmp_path / "own", own)
        options = (f"--cacert={ca}", f"--cert={cert}", f"--key={cert}.key")
        return examine(*options, endpoints=[f"https://{cluster.endpoints[0]}"])[1]

    healthy = findings(issue("root", -1), root, own=issue("short-lived", 1, root, age=0))
    assert {each["severity"] for check, each in healthy.items() if "certificate" in check} <= {"note"}
    soon = findings(issue("root", 5, key=root.key), own=issue("alice", 20, root))
    assert "'CN=root', expires in 5.0 days" in soon["certificate-authority"]["problem"]
    assert soon["own-certificate"]["severity"] == "warning"
    late = findings(issue("root", -1, key=root.key), issue("other", 900), own=issue("alice", -1))
    assert "'CN=root', expired" in late["certificate-authority"]["problem"]
    assert "cert renew ca" in late["unreachable"]["advice"]
    assert late["own-certificate"]["severity"] == "critical"
    assert "certificate" not in late


@pytest.mark.parametrize(("name", "shown"), [("root", "root"), ('Example, "Inc."', r"Example\, \"Inc.\"")])
def test_doctor_reports_a_cross_signed_issuer_only_if_its_chain_needs_it(start_cluster, tmp_path, name, shown):
    root, former = issue(name, 900), issue("former", 900)
    server = write(tmp_path / "server", issue("server", 365, root), issue(name, 5, former, key=root.key))
    cluster = start_cluster(SecureCluster, options={"cert-file": str(server), "key-file": f"{server}.key"})

    def findings(trusted):
        return examine(f"--cacert={write(tmp_path / 'ca', trusted)}", endpoints=[f"https://{cluster.endpoints[0]}"])[1]

    assert not {"certificate-authority", "unreachable"} & set(findings(root))
    assert f"{f'CN={shown}'!r}, expires in 5.0 days" in findings(former)["certificate-authority"]["problem"]


async def test_near_the_quota_doctor_names_the_share_of_closed_jobs(start_cluster):
    cluster = start_cluster(RaftkvCluster, options={"quota-backend-bytes": "200000"})
    (endpoint,) = cluster.endpoints
    lease = cluster.leader().caller.ask(rpc.LeaseGrantRequest(TTL=600)).ID
    async with Client(endpoint) as client:
        settings = pb.JobSettings(min_nodes=1, max_nodes=1, keep_checkpoints=100)
        joined = await client.call(
            change("Join"), pb.JoinRequest(job="j", node="a", incarnation="1", lease=lease, settings=settings)
        )
        for step in range(1, 61):
            request = pb.AnnounceRequest(job="j", node="a", token=joined.standing.token, step=step, location="x" * 900)
            await client.call(change("Announce"), request)

        async def compacted_size():
            await client.compact((await client.status(endpoint)).header.revision, physical=True)
            return (await client.status(endpoint)).dbSize

        await client.put("last", "")
        await client.put("other", bytes(170_000 - await compacted_size()))
        assert examine(endpoints=[endpoint])[1].keys() & {"near-quota", "closed-jobs"} == {"near-quota"}
        await client.rendezvous("j").close("done")
        before = await compacted_size()
        cluster.leader().caller.ask(rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE))
        note = examine(endpoints=[endpoint])[1]["closed-jobs"]
        command = note["advice"].split("`")[1].replace("--older-than 30d", "--state canceled").split()[1:]
        run_raftkv(f"--endpoints={endpoint}", *command, "--yes").check_returncode()
        await client.delete("last")  # compaction keeps the tombstones of the latest revision
        freed = 1 - await compacted_size() / before
    assert int(re.search(r"(\d+)%", note["problem"])[1]) == pytest.approx(100 * freed, abs=3)
