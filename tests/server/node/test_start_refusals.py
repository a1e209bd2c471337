"""An operator's slip at a start empties, splits or opens no cluster."""

import re
import resource
import signal
import socket
import sys
import time
from pathlib import Path

import psutil
import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.embed.process import Process
from raftkv.pb import rpc
from raftkv.server.node.lone_member import MARK
from raftkv.server.node.process import FILES_INTERVAL_S
from raftkv.server.storage.rocks import RocksEngine
from raftkv_chaos.rigs.calls import Failure
from tests.cli.commands import raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.starts import AUTO, EXIT_S, keys, lose, start, wait_for_line

pytestmark = pytest.mark.slow

CLOCK = SystemClock()
FORCE = "--force-new-cluster"


@pytest.fixture
def cluster(tmp_path):
    """Its nodes have not started."""
    cluster = RaftkvCluster(tmp_path, size=3)
    yield cluster
    cluster.stop()


def start_without(cluster, node, *left_out, **options):
    command = [each for each in cluster._command(node) if each.partition("=")[0] not in left_out]
    node.process = Process(node.name, command, log=node.log, **options)
    node.start()


def put(node, key):
    with BlockingClient(node.endpoint, timeout=EXIT_S) as client:
        client.put(key, "")


def test_by_default_an_empty_majority_waits_for_the_member_that_is_down(cluster):
    survivor, *others = cluster.nodes
    for node in cluster.nodes:
        start_without(cluster, node, "--initial-cluster-state")
    put(survivor, "key")
    survivor.process.terminate()
    lose(*others)
    for node in others:
        node.log.write_text("")
        start_without(cluster, node, "--initial-cluster-state")
    wait_for_line(cluster, others, f"'{survivor.name}': '{survivor.peer_url}")
    time.sleep(3)  # longer than a majority waits for stragglers
    assert not any("serving" in node.log.read_text() for node in others)
    for node in others:  # the remedy for a first start
        node.process.terminate()
        start(cluster, node, "--initial-cluster-state=new")
    cluster.wait_ready(others)


def grow_from_one(cluster, *flags):
    first, *others = cluster.nodes
    start(cluster, first, *flags)
    put(first, "key")
    for node in others:
        start(cluster, node, AUTO)
        cluster.wait_ready([first, node])
    cluster.wait_ready()


def test_the_first_member_of_a_grown_cluster_does_not_serve_an_empty_store(cluster):
    first = cluster.nodes[0]
    alone = f"--initial-cluster={first.name}={first.peer_url}"
    grow_from_one(cluster, alone)
    lose(first)
    for _ in range(2):
        start(cluster, first, alone)
        assert first.process.wait_for_end(EXIT_S) == 2
        assert "--initial-cluster-state auto" in first.process.log_tail()
        for node in cluster.nodes[1:]:  # the second refusal does not need them
            node.pause()
    for node in cluster.nodes[1:]:
        node.resume()
    lose(first)
    start(cluster, first, AUTO)
    cluster.wait_ready()
    assert keys(first) == [b"key"]


def restore_alone(cluster, node, backup):
    lose(node)
    member = ("--name", node.name, "--data-dir", node.data, "--initial-advertise-peer-urls", node.peer_url)
    flags = [each for each in cluster._command(node) if each.startswith("--initial-cluster-token=")]
    raftkv([], "snapshot", "restore", backup, *member, f"--initial-cluster={node.name}={node.peer_url}", *flags)


@pytest.mark.parametrize("past", ["restored", "replaced"])
def test_nor_does_a_first_member_that_has_other_ids_by_now(cluster, tmp_path, past):
    first = cluster.nodes[0]
    alone = f"--initial-cluster={first.name}={first.peer_url}"
    if past == "restored":
        start(cluster, first, alone)
        cluster.wait_ready([first])
        raftkv([first], "snapshot", "save", tmp_path / "backup")
        restore_alone(cluster, first, tmp_path / "backup")
    grow_from_one(cluster, alone)
    if past == "replaced":
        lose(first)
        start(cluster, first, AUTO)
        cluster.wait_ready()
    lose(first)
    start(cluster, first, alone)
    assert first.process.wait_for_end(EXIT_S) == 2
    assert "--initial-cluster-state auto" in first.process.log_tail()


@pytest.mark.parametrize("fresh", ["restored", "with a new token"])
def test_a_member_that_starts_over_on_purpose_serves_beside_its_earlier_cluster(cluster, tmp_path, fresh):
    first, *others = cluster.nodes
    flags = [f"--initial-cluster={first.name}={first.peer_url}"]
    grow_from_one(cluster, *flags)
    raftkv([first], "snapshot", "save", tmp_path / "backup")
    if fresh == "restored":
        restore_alone(cluster, first, tmp_path / "backup")
    else:
        lose(first)
        flags.append("--initial-cluster-token=another")
    start(cluster, first, *flags)
    wait_for_line(cluster, others, "this is cluster")
    put(first, "later")


def test_a_new_lone_member_keeps_its_data_once_the_earlier_members_have_stopped(cluster):
    first, second, third = cluster.nodes
    alone = f"--initial-cluster={first.name}={first.peer_url}"
    grow_from_one(cluster, alone)
    second.kill()
    lose(first, third)
    start(cluster, first, alone)
    put(first, "later")
    second.start()
    assert first.process.wait_for_end(EXIT_S) == 2
    assert f"delete {first.data / MARK}" in first.process.log_tail()
    second.kill()
    (first.data / MARK).unlink()
    first.start()
    cluster.wait_ready([first])
    assert keys(first) == [b"later"]


def test_a_first_start_beyond_loopback_opens_no_client_port_beside_its_earlier_cluster(cluster):
    hosts = [each.address for found in psutil.net_if_addrs().values() for each in found if each.family == socket.AF_INET]
    host = next((each for each in hosts if not each.startswith("127.")), None) or pytest.skip("this machine lacks a network")
    for node in cluster.nodes:
        node.peer_url = node.peer_url.replace("127.0.0.1", host)
    first = cluster.nodes[0]
    alone = f"--initial-cluster={first.name}={first.peer_url}"
    grow_from_one(cluster, alone)
    lose(first)
    time.sleep(2)  # the others retry at their longest interval
    first.log.write_text("")
    start(cluster, first, alone)
    assert first.process.wait_for_end(EXIT_S) == 2
    assert "serving" not in first.log.read_text()


def test_a_forgotten_force_new_cluster_harms_no_running_cluster(cluster):
    first, *others = cluster.nodes
    cluster.start()
    put(first, "before")
    first.process.terminate()
    start(cluster, first, FORCE)
    assert first.process.wait_for_end(EXIT_S) == 2
    assert "still runs" in first.process.log_tail()
    cluster.wait_ready(others)
    start(cluster, first)  # this ends the refusal
    cluster.wait_ready()
    first.process.terminate()
    lose(*others)
    start(cluster, first, FORCE)
    cluster.wait_ready([first])
    for node in others:
        start(cluster, node, AUTO)
        cluster.wait_ready([first, node])
    for node in cluster.nodes:  # as after a power failure: no other member responds
        node.kill()
    for node in cluster.nodes:
        node.start()
        wait_for_line(cluster, [first], f"{FORCE} is ignored")
    cluster.wait_ready()
    assert len(first.caller.ask(rpc.MemberListRequest(linearizable=True)).members) == 3
    lose(*others)
    for flags in ([], [FORCE]):
        first.process.terminate()
        first.log.write_text("")
        start(cluster, first, *flags)
        wait_for_line(cluster, [first], "serving")
    cluster.wait_ready([first])
    assert keys(first) == [b"before"]


def test_a_supervisor_that_retries_a_refused_force_new_cluster_splits_no_cluster(cluster):
    stale, *others = cluster.nodes
    cluster.start()
    stale.process.terminate()
    cluster.wait_ready(others)
    put(others[0], "missed")
    start(cluster, stale, FORCE)
    assert stale.process.wait_for_end(EXIT_S) == 2
    for node in others:
        node.kill()
    for _ in range(2):
        stale.start()
        assert stale.process.wait_for_end(EXIT_S) == 2
    for node in cluster.nodes:
        start(cluster, node)
    cluster.wait_ready()
    assert stale.caller.ask(rpc.RangeRequest(key=b"missed")).count == 1


def test_the_advice_of_a_refused_force_new_cluster_recovers_a_lost_quorum(cluster):
    chosen, survivor, lost = cluster.nodes
    cluster.start()
    put(chosen, "key")
    chosen.process.terminate()
    lose(lost)
    start(cluster, chosen, FORCE)
    assert chosen.process.wait_for_end(EXIT_S) == 2
    refusal = chosen.process.log_tail(1)
    assert survivor.peer_url in refusal
    survivor.process.terminate()
    Path(re.search(r"stop all other members, then delete (\S+), and repeat", refusal)[1]).unlink()
    chosen.start()
    cluster.wait_ready([chosen])
    assert keys(chosen) == [b"key"]


def test_data_of_etcd_in_its_default_directory_is_not_overlooked(cluster, tmp_path, monkeypatch):
    node = cluster.nodes[0]
    monkeypatch.chdir(tmp_path)
    wal = tmp_path / f"{node.name}.etcd" / "member" / "wal"
    for has_etcd in (False, True):  # a member that already has its own data keeps it
        if has_etcd:
            wal.mkdir(parents=True)
        start_without(cluster, node, "--data-dir", "--initial-cluster")
        put(node, str(has_etcd))
        assert len(keys(node)) == 1 + has_etcd
        node.process.terminate()
    Path(f"{node.name}.raftkv").rename("moved")
    node.start()
    assert node.process.wait_for_end(EXIT_S) == 1
    assert f"{node.name}.etcd holds data of etcd" in node.process.log_tail()
    assert not Path(f"{node.name}.raftkv").exists()
    RocksEngine(Path(f"{node.name}.raftkv")).close()  # as a start leaves it that has failed while etcd had the port
    node.log.write_text("")
    node.start()
    assert node.process.wait_for_end(EXIT_S) == 1
    assert f"{node.name}.etcd holds data of etcd" in node.process.log_tail()


def test_a_variable_of_etcd_does_not_move_a_member_from_the_data_of_its_file(cluster, tmp_path):
    node, other = cluster.nodes[0], tmp_path / "other"
    (file := tmp_path / "etcd.yml").write_text(f"data-dir: {node.data}\n")
    flags = [each for each in cluster._command(node) if not each.startswith(("--data-dir=", "--initial-cluster="))]

    def start_with(**variables):
        node.process = Process(node.name, [*flags, f"--config-file={file}"], log=node.log, environment=variables)
        node.start()

    start_with(ETCD_DATA_DIR=str(node.data))
    put(node, "key")
    node.process.terminate()
    start_with(ETCD_DATA_DIR=str(other))
    assert node.process.wait_for_end(EXIT_S) == 2
    assert f"ETCD_DATA_DIR='{other}' contradicts" in node.process.log_tail()
    assert not other.exists()
    for variables, expected in (({}, [b"key"]), ({"RAFTKV_DATA_DIR": str(other)}, [])):
        start_with(**variables)
        cluster.wait_ready([node])
        assert keys(node) == expected
        node.process.terminate()


def test_a_variable_of_etcd_opens_no_listener_beside_a_file_but_may_repeat_it_in_another_order(cluster, tmp_path):
    node = cluster.nodes[0]
    members = [f"{each.name}={each.peer_url}" for each in cluster.nodes]
    (file := tmp_path / "etcd.yml").write_text(f"initial-cluster: {','.join(members)}\n")
    flags = [each for each in cluster._command(node) if not each.startswith(("--initial-cluster=", "--listen-client-urls="))]
    variables = {"ETCD_INITIAL_CLUSTER": ",".join(reversed(members)), "ETCD_LISTEN_CLIENT_URLS": f"http://{node.endpoint}"}
    node.process = Process(node.name, [*flags, f"--config-file={file}"], log=node.log, environment=variables)
    node.start()
    assert node.process.wait_for_end(EXIT_S) == 2
    assert "rename that to RAFTKV_LISTEN_CLIENT_URLS" in node.process.log_tail()
    variables["RAFTKV_LISTEN_CLIENT_URLS"] = variables.pop("ETCD_LISTEN_CLIENT_URLS")
    node.process = Process(node.name, [*flags, f"--config-file={file}"], log=node.log, environment=variables)
    cluster.start()


@pytest.mark.parametrize("prefix", ["", "peer-"])
def test_certificates_cannot_be_required_of_plain_listeners(tmp_path, prefix):
    error = raftkv([], "serve", f"--{prefix}client-cert-auth", "--listen-client-urls=http://192.0.2.1:1", cwd=tmp_path, code=2)
    assert f"--{prefix}client-cert-auth: " in error
    assert "https://" in error


def test_sigusr1_during_the_start_does_not_kill_a_member(cluster):
    node = cluster.nodes[0]
    flags = [each for each in cluster._command(node) if each.startswith("--") and not each.startswith("--initial-cluster=")]
    at_import = "import os, sys; sys.addaudithook(lambda event, names: event == 'import' and names[0] == 'click' and os.kill(os.getpid(), %d))"
    program = f"{at_import % signal.SIGUSR1}; from raftkv_cli.main import main; main()"
    node.process = Process(node.name, [sys.executable, "-c", program, "serve", *flags], log=node.log)
    node.start()
    cluster.wait_ready([node])


def test_an_idle_member_starts_no_threads(raftkv_node):
    process = psutil.Process(raftkv_node.nodes[0].process.pid)
    seen, ends_at = set(), CLOCK.now() + 2.5
    first = {each.id for each in process.threads()}
    while CLOCK.now() < ends_at:
        seen |= {int(each.name) for each in Path(f"/proc/{process.pid}/task").iterdir()}
    assert seen <= first


def test_a_member_at_its_limit_of_address_space_serves_or_exits_and_sigterm_ends_it(cluster):
    node = cluster.nodes[0]
    start_without(cluster, node, "--initial-cluster")
    put(node, "before")
    time.sleep(2 * FILES_INTERVAL_S)  # a new thread could then reuse a stack, start, and hang for lack of other memory
    size = psutil.Process(node.process.pid).memory_info().vms
    resource.prlimit(node.process.pid, resource.RLIMIT_AS, (size, size))
    time.sleep(3 * FILES_INTERVAL_S)
    deadline = CLOCK.now() + EXIT_S
    while node.process.running and isinstance(failure := node.caller.call(rpc.PutRequest(key=b"after")), Failure):
        assert CLOCK.now() < deadline, f"the member neither serves nor exits: {failure}"
    if node.process.running:
        node.process.terminate()
    node.start()
    cluster.wait_ready([node])
    assert b"before" in keys(node)
