"""A cluster of the last release's processes is upgraded node by node while clients write."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from raftkv.pb import rpc
from raftkv.server.storage.identity import read_directory_ids
from raftkv.server.storage.rocks import RocksEngine
from raftkv.testing.processes import Process
from tests.campaigns import campaign
from tests.conformance.test_acknowledged_writes import RunningWriters, await_writes, rows_of, writers
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.test_other_histories import form_a_second_cluster, start

RELEASE = "6135a4e"
SHORT_LOG = {"snapshot-count": "10", "snapshot-catchup-entries": "5"}
"""A node that restarts needs a snapshot, so snapshots pass between the versions."""


@pytest.fixture
def released(tmp_path):
    """The environment in which Python imports the release."""
    if shutil.which("git") is None:
        pytest.skip(f"git is needed for the source of {RELEASE}")
    command = ["git", "archive", f"--output={tmp_path / 'source.zip'}", RELEASE, "raftkv", "cli"]
    if subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, check=False).returncode:
        pytest.skip(f"the git history of this checkout does not have {RELEASE}")
    source = tmp_path / "source"
    shutil.unpack_archive(tmp_path / "source.zip", source)
    return {"PYTHONPATH": f"{source}:{source / 'cli'}"}


def directory_ids(node):
    engine = RocksEngine(node.data)
    try:
        return read_directory_ids(engine)
    finally:
        engine.close()


def test_a_rolling_upgrade_loses_nothing_and_gives_the_members_their_identity(released, tmp_path):
    cluster = RaftkvCluster(tmp_path, size=3, options=SHORT_LOG)
    old = {}
    for node in cluster.nodes:
        flags = cluster._command(node)[len(cluster.program) :]
        command = [sys.executable, "-P", "-m", "raftkv_cli.main", "serve", *flags]
        node.process = old[node] = Process(node.name, command, log=node.log, environment=released)

    def restart(node, *, upgraded):
        """Returns the directory ids that the node had."""
        assert node.process.terminate() == 0
        ids = directory_ids(node)
        await_writes(cluster, running)
        if upgraded:
            start(cluster, node)
        else:
            node.process = old[node]
            node.start()
        cluster.wait_ready([node])
        await_writes(cluster, running)
        return ids

    with cluster, ThreadPoolExecutor(max_workers=6) as pool:
        caller = cluster.nodes[0].caller
        lease = caller.ask(rpc.LeaseGrantRequest(TTL=600)).ID
        caller.ask(rpc.PutRequest(key=b"held", lease=lease))
        running = RunningWriters(pool, writers(cluster, Random(1)))
        try:
            for node in cluster.nodes:
                assert restart(node, upgraded=True) == {}, "it was the release that ran"
            for node in campaign([], cluster.nodes):
                ids = restart(node, upgraded=False)
                assert ids.items() <= restart(node, upgraded=True).items()
        finally:
            running.stop()
        rows = [rows_of(cluster, number) for number in range(3)]
        assert rows[0] == rows[1] == rows[2]
        assert rows[0][b"held"].lease == lease
        for writer in running.writers:
            writer.check(rows[0])
        assert len({node.caller.ask(rpc.HashKVRequest()).hash for node in cluster.nodes}) == 1
        assert all("snapshot installed" in node.log.read_text() for node in cluster.nodes)
        form_a_second_cluster(cluster)
