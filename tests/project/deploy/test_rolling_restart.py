"""A rolling upgrade under load: each member is stopped and started with another version, and no write fails.

The client's writes have request ids. If the response is lost with a leader, the write is sent again and applied once.
"""

import asyncio
import os
import subprocess
import sys
import urllib.request
from pathlib import Path

from raftkv.client import Client
from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster

SCRIPT = Path(__file__).parents[3] / "deploy" / "rolling" / "rolling-restart"
NEXT_VERSION = Path(__file__).parents[2] / "cli" / "faulty_server.py"
WRITERS = 8
PAUSE_S = 0.05
"""The pause between the writes of a writer: short enough that some are in progress when a member stops."""


class Load:
    """Writers that count their acknowledged writes."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stopped = False
        self.acknowledged = [0] * WRITERS

    def stop(self) -> None:
        self._stopped = True

    async def write(self, number: int) -> None:
        while not self._stopped:
            await self._client.put(f"writer/{number}", str(self.acknowledged[number]), timeout=30.0)
            self.acknowledged[number] += 1
            await asyncio.sleep(PAUSE_S)


def upgrade(cluster: ServerCluster, client_url: str) -> None:
    """Restarts a node with another version, like an operator who has replaced the program."""
    node = next(node for node in cluster.nodes if node.client_url == client_url)
    assert node.process.terminate() == 0
    command = node.process.command
    at = command.index("serve")
    node.process.command = [sys.executable, str(NEXT_VERSION), "version", *command[at:]]
    node.start()


async def restart_all(
    cluster: ServerCluster, orders: Path, reports: Path, path: str, leaders: list[ServerNode]
) -> tuple[int, str]:
    """Runs the script, and restarts the nodes that it names. Adds the leader before each restart to `leaders`."""
    environment = {**os.environ, "PATH": path, "RAFTKV_ENDPOINTS": ",".join(cluster.endpoints)}
    command = f'printf "%s\\n" "$1" > {orders}; cat {reports}'
    script = await asyncio.create_subprocess_exec(
        *(str(SCRIPT), "sh", "-c", command, "restart"), env=environment, stdout=asyncio.subprocess.PIPE
    )

    def restart_named_nodes() -> None:
        for _ in cluster.nodes:
            order = orders.read_text().strip()
            leaders.append(cluster.leader())
            upgrade(cluster, order)
            reports.write_text("started\n")

    (output, _), _ = await asyncio.gather(script.communicate(), asyncio.to_thread(restart_named_nodes))
    assert script.returncode is not None
    return script.returncode, output.decode()


async def test_no_write_fails_while_all_members_are_upgraded(
    start_cluster: StartCluster, shell_path: str, tmp_path: Path
) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    leaders = [cluster.leader()]
    orders, reports = tmp_path / "orders", tmp_path / "reports"
    for fifo in (orders, reports):
        os.mkfifo(fifo)
    async with Client(cluster.endpoints, timeout=30.0) as client:
        load = Load(client)
        async with asyncio.TaskGroup() as tasks:
            for number in range(WRITERS):
                tasks.create_task(load.write(number))
            code, output = await restart_all(cluster, orders, reports, shell_path, leaders)
            load.stop()
        found = await client.range("writer/", prefix=True)
    assert code == 0
    assert output.splitlines()[-1] == "all members were restarted"
    restarted = [line.removeprefix("restarting ") for line in output.splitlines() if line.startswith("restarting ")]
    assert sorted(restarted) == sorted(node.client_url for node in cluster.nodes)
    assert restarted[-1] in {leader.client_url for leader in leaders}
    assert min(load.acknowledged) > 10
    assert [one.version for one in found.kvs] == load.acknowledged  # each write was applied exactly once
    assert all("0.9.1" in version(node.endpoint) for node in cluster.nodes)
    for node in cluster.nodes:
        node.caller.ask(rpc.RangeRequest(key=b"writer/0"))


def version(endpoint: str) -> str:
    with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=10) as response:
        text: str = response.read().decode()
    return next(line for line in text.splitlines() if line.startswith("raftkv_version{"))


def test_a_member_that_becomes_the_leader_meanwhile_is_restarted_last(start_cluster, shell_path):
    cluster = start_cluster(RaftkvCluster, size=3)
    leader = cluster.leader()
    first, second = sorted((node for node in cluster.nodes if node is not leader), key=lambda node: node.client_url)
    environment = {**os.environ, "PATH": shell_path, "RAFTKV_ENDPOINTS": ",".join(cluster.endpoints)}
    command = [SCRIPT, "sh", "-c", f"raftkv move-leader {second.status().header.member_id:x} >/dev/null"]
    output = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout
    assert output.splitlines()[:3] == [f"restarting {node.client_url}" for node in (first, leader, second)]


def test_no_member_is_restarted_while_a_voter_has_never_started(shell_path, tmp_path):
    """The restart would end the quorum, although `endpoint health --cluster` passes."""
    cluster = RaftkvCluster(tmp_path, size=3)
    nodes = cluster.nodes[:2]
    environment = {**os.environ, "PATH": shell_path, "RAFTKV_ENDPOINTS": nodes[0].endpoint, "PATIENCE": "0"}
    try:
        for node in nodes:
            node.start()
        cluster.wait_ready(nodes)
        done = subprocess.run([SCRIPT, "true"], env=environment, capture_output=True, text=True, check=False)
    finally:
        cluster.stop()
    assert (done.returncode, done.stdout) == (1, "")
    assert "see raftkv doctor" in done.stderr
