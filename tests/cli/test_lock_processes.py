"""`raftkv lock` and `raftkv elect` hold until no process of their program is left."""

import os
import pty
import re
import signal
import subprocess
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

CLEANS_UP = "trap 'sleep 0.6; touch {done}; exit' TERM; echo pid=$$ begun; while :; do sleep 0.1; done"
IGNORES = "trap '' TERM; echo pid=$$ begun; exec sleep 100"


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        yield client


def behind_a_shell(folder, script, start="sh"):
    (folder / "child.sh").write_text(script.format(done=folder / "done"))
    return "--", "sh", "-c", f"echo supervisor=$PPID; {start} {folder}/child.sh; true"


def pid_of(holder, name=b"pid"):
    return int(re.search(name + rb"=(\d+)", holder.read_until(b"begun"))[1])


def exists(pid):
    return Path(f"/proc/{pid}").exists()


@pytest.mark.parametrize(("command", "start"), [("lock", "sh"), ("elect", "setsid -w sh")])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_next_holder_starts_after_a_child_has_cleaned_up(client, tmp_path, command, start, number):
    options = ("--ttl", "300", "--grace", "60s", *behind_a_shell(tmp_path, CLEANS_UP, start))
    with CommandLine(RAFTKV, client.endpoints, command, tmp_path.name, *options) as holder:
        child = pid_of(holder)
        holder.send(number)
        with client.lock(tmp_path.name, timeout=50):
            assert (tmp_path / "done").exists()
            assert not exists(child)


def test_lock_of_a_killed_command_outlasts_its_disconnect_grace_until_the_processes_are_killed(client, tmp_path):
    options = ("--disconnect-grace", "2s", "--grace", "3s", *behind_a_shell(tmp_path, IGNORES))
    with CommandLine(RAFTKV, client.endpoints, "lock", tmp_path.name, *options) as holder:
        child = pid_of(holder)
        holder.send(signal.SIGKILL)
        with client.lock(tmp_path.name, timeout=50):
            assert not exists(child)


def test_child_has_the_grace_after_a_loss(client, tmp_path):
    with CommandLine(
        RAFTKV, client.endpoints, "lock", "lost", "--grace", "60s", *behind_a_shell(tmp_path, CLEANS_UP)
    ) as holder:
        pid_of(holder)
        client.delete("lost/", prefix=True)
        assert holder.end()[0] == 1
    assert (tmp_path / "done").exists()


@pytest.mark.parametrize("victim", ["raftkv", "supervisor"])
def test_child_that_ignores_sigterm_is_killed_before_the_release(client, tmp_path, victim):
    options = ("--grace", "100ms", *behind_a_shell(tmp_path, IGNORES, "setsid -w sh"))
    with CommandLine(RAFTKV, client.endpoints, "lock", tmp_path.name, *options) as holder:
        child = pid_of(holder)
        if victim == "raftkv":
            holder.send(signal.SIGTERM)
        else:
            os.kill(pid_of(holder, b"supervisor"), signal.SIGKILL)
        with client.lock(tmp_path.name, timeout=50):
            assert not exists(child)
        assert holder.end()[0] == {"raftkv": 143, "supervisor": 1}[victim]


def test_program_that_exits_by_itself_holds_for_its_background_job_but_not_for_a_daemon(client, tmp_path):
    script = f"(sleep 0.5; touch {tmp_path}/done) & setsid sleep 100 >/dev/null 2>&1 & echo pid=$! begun; exit 3"
    with CommandLine(RAFTKV, client.endpoints, "lock", "background", "--grace", "1ms", "--", "sh", "-c", script) as holder:
        daemon = pid_of(holder)
        try:
            with client.lock("background", timeout=50):
                assert (tmp_path / "done").exists()
                assert exists(daemon)
        finally:
            os.kill(daemon, signal.SIGKILL)
        assert holder.end()[0] == 3


@pytest.mark.parametrize("stop", ["Ctrl-C", "SIGTERM"])
def test_child_is_waited_for_at_a_terminal(client, tmp_path, stop):
    terminal, device = pty.openpty()
    program = behind_a_shell(tmp_path, CLEANS_UP.replace("TERM", "TERM INT"))
    command = ["setsid", "--ctty", *RAFTKV, "--endpoints", client.endpoints[0], "lock", tmp_path.name, "--grace=60s", *program]
    with subprocess.Popen(command, stdin=device, stdout=device, stderr=device) as holder, open(terminal, "rb") as screen:  # noqa: PTH123
        os.close(device)
        next(line for line in screen if b"begun" in line)
        if stop == "Ctrl-C":
            os.write(terminal, b"\x03")
        else:
            holder.terminate()
        with client.lock(tmp_path.name, timeout=50):
            assert (tmp_path / "done").exists()
        holder.wait(50)
