"""`raftkv.testing`, as an application's tests use it."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from raftkv.client import ConnectionState
from raftkv.errors import ArgumentError, LeaseNotFoundError
from raftkv.testing import Cluster, ProcessEndedError
from tests.project.docs.pages import ROOT, blocks

pytestmark = pytest.mark.slow


def test_cluster_survives_its_faults_and_leaves_nothing_behind(monkeypatch, tmp_path, caplog):
    monkeypatch.setenv("RAFTKV_CONFIG_FILE", str(tmp_path / "of-a-real-node.yml"))
    caplog.set_level("INFO", "raftkv.client")
    with Cluster(nodes=3) as cluster:
        client = cluster.client(timeout=60)
        client.put("a", "1")
        first = client.connection.endpoint
        next(node for node in cluster.nodes if node.endpoint == first).kill()
        client.put("a", "2")
        assert client.connection.state is ConnectionState.CONNECTED
        assert f"disconnected from {first}: " in caplog.text
        assert f"endpoint changed from {first} to " in caplog.text

        healing = threading.Thread(target=cluster.heal)  # the restarted node outlives this thread
        healing.start()
        healing.join()
        paused = cluster.pause_leader()
        assert cluster.kill_leader() is not paused
        paused.resume()
        assert client.get("a").value == b"2"
        with pytest.raises(LeaseNotFoundError, match="no client holds free"):
            cluster.end_lease("free")
    assert not cluster.directory.exists()
    assert not any(Path(f"/proc/{node.process.pid}").exists() for node in cluster.nodes)
    with pytest.raises(RuntimeError, match="only once"):
        cluster.start()


@pytest.mark.parametrize("arguments", [{"nodes": 0}, {"nodes": "3"}, {"options": "--debug"}])
def test_wrong_argument_is_named(arguments):
    with pytest.raises(ArgumentError, match=f"^{next(iter(arguments))} must be"):
        Cluster(**arguments)


def test_rejected_option_is_named():
    with pytest.raises(ProcessEndedError, match=r"No such option.*--no-such"), Cluster(options={"no_such": 1}):
        pass


def test_condition_that_would_always_be_true_is_rejected():
    async def never():
        return False

    with Cluster() as cluster:
        for condition in (never, True):
            with pytest.raises(ArgumentError, match=r"^reached must"):
                cluster.wait_until(condition)


def test_killed_test_leaves_no_data_behind():
    program = "from raftkv.testing import Cluster\nwith Cluster() as c: print(c.directory, flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as owner:
        directory = Path(owner.stdout.readline().strip())
        assert (directory / "node1").exists()
        owner.kill()
    waiting = Cluster()
    waiting.wait_until(lambda: not directory.exists())
    waiting.stop()


def test_fixtures_work_in_another_project_and_load_nothing_until_they_are_used(tmp_path):
    (tmp_path / "test_app.py").write_text("""
import sys, pytest

LOADED = {name for name in sys.modules if "raftkv" in name}  # before the guide imports the client

def test_unused():
    assert LOADED == {"raftkv", "raftkv.testing", "raftkv.testing.fixtures"}

@pytest.mark.raftkv(options={"max_txn_ops": 1})
def test_used(raftkv_client):
    from raftkv.client import BlockingClient, Put
    with BlockingClient() as from_environment:
        assert from_environment.endpoints == raftkv_client.endpoints
    with pytest.raises(Exception, match="too many operations"):
        raftkv_client.txn([], [Put("a", ""), Put("b", "")], timeout=60)
    assert "grpc" not in sys.modules
""")
    (tmp_path / "test_guide.py").write_text(
        "\n".join(block.text for block in blocks(ROOT / "docs" / "applications/testing.md") if block.language == "python")
    )
    command = [sys.executable, "-m", "pytest", "-p", "raftkv.testing.fixtures", "--strict-markers", "-W", "error"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "RAFTKV_TRANSPORT": "builtin"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False, timeout=100)
    assert " 6 passed in" in done.stdout, done.stdout + done.stderr
