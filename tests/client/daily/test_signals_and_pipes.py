"""Commands in a shell: Ctrl-C, closed terminals, pipes and files."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv

INTERRUPTING = Path(__file__).with_name("interrupting.py")


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("phase", "command"),
    [
        ("loading", ["get", "k"]),
        ("running", ["get", "k"]),
        ("loaded", ["lock", "interrupted", "--", "true"]),
        ("loaded", ["doctor"]),
    ],
    ids=lambda value: value if isinstance(value, str) else value[0],
)
def test_ctrl_c_prints_no_traceback_at_any_moment(node: ServerCluster, phase: str, command: list[str]) -> None:
    words = [phase, "--endpoints", ",".join(node.endpoints), *command]
    done = subprocess.run([sys.executable, INTERRUPTING, *words], capture_output=True, text=True, check=True)
    error_texts = [
        line for line in done.stderr.splitlines() if "waiting for the owner" not in line
    ]  # of the lock of a run before
    assert error_texts == []
    codes = done.stdout.split()
    assert len(codes) > 10
    assert set(codes) <= {"0", "1", "130"}
    assert codes.count("130") > len(codes) / 2


def raftkv(node: ServerCluster, *words: str, **options: object) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([*RAFTKV, "--endpoints", node.endpoints[0], *words], capture_output=True, check=False, **options)


@pytest.mark.parametrize(
    ("words", "begun"),
    [
        (("lock", "nightly", "--", "sh", "-c", "echo begun; read line; echo $line"), b"begun"),
        (("lock", "nightly"), b"nightly/"),
        (("elect", "chief", "me"), b"chief/"),
        (("watch", "k", "--rev", "1"), b"PUT"),
        (("store", "serve", "job7"), b":"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else " ".join(value[:4]),
)
def test_nohup_survives_the_end_of_its_terminal(node: ServerCluster, words: tuple[str, ...], begun: bytes) -> None:
    node.nodes[0].caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
    with CommandLine(("nohup", *RAFTKV), node.endpoints, *words) as command:
        command.read_until(begun)
        command.send(signal.SIGHUP)
        command.send_line(b"still here")
        if "sh" in words:
            command.read_until(b"still here")
            assert command.end()[0] == 0
        else:
            assert command.end(signal.SIGTERM)[0] in {0, -signal.SIGTERM}


def test_a_snapshot_goes_through_a_named_pipe(node: ServerCluster, tmp_path: Path) -> None:
    pipe, copy = tmp_path / "pipe", tmp_path / "copy"
    os.mkfifo(pipe)
    with copy.open("wb") as output, subprocess.Popen(["cat", pipe], stdout=output):
        saved = run_raftkv("--endpoints", node.endpoints[0], "snapshot", "save", pipe)
    assert (saved.returncode, saved.stdout, saved.stderr) == (0, b"", f"Snapshot saved at {pipe}\n".encode())
    assert pipe.is_fifo()
    assert raftkv(node, "snapshot", "status", "-", input=copy.read_bytes()).returncode == 0


def test_a_snapshot_goes_from_standard_output_to_standard_input(node: ServerCluster, tmp_path: Path) -> None:
    saved = raftkv(node, "snapshot", "save", "-")
    assert saved.returncode == 0
    restored = raftkv(node, "snapshot", "restore", "-", "--data-dir", str(tmp_path / "restored"), input=saved.stdout)
    assert restored.returncode == 0
    assert (tmp_path / "restored" / "CURRENT").exists()


def test_a_snapshot_is_written_to_the_target_of_a_link(node: ServerCluster, tmp_path: Path) -> None:
    link = tmp_path / "latest"
    link.symlink_to("monday")
    assert run_raftkv("--endpoints", node.endpoints[0], "snapshot", "save", link).returncode == 0
    assert link.is_symlink()
    assert run_raftkv("snapshot", "status", tmp_path / "monday").returncode == 0


def test_a_device_stays_a_device(node: ServerCluster, tmp_path: Path) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as reader:
        assert reader.stdin is not None
        descriptor = reader.stdin.fileno()
        device = tmp_path / "device"
        device.symlink_to(f"/dev/fd/{descriptor}")
        assert raftkv(node, "snapshot", "save", str(device), pass_fds=[descriptor]).returncode == 0
        reader.stdin.close()
    assert device.is_symlink()


def test_ctrl_c_works_while_the_reader_of_the_output_is_blocked(node: ServerCluster, tmp_path: Path) -> None:
    """The output is larger than the pipe's buffer, so the command waits for its reader."""
    node.nodes[0].caller.ask(rpc.PutRequest(key=b"large", value=os.urandom(400_000)))
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with CommandLine(RAFTKV, node.endpoints, "snapshot", "save", str(pipe)) as saving, pipe.open("rb") as reader:
        assert reader.read(1)
        assert saving.end(signal.SIGINT) == (130, b"", b"")


def test_a_command_works_without_standard_streams(node: ServerCluster) -> None:
    script = '"$@" put closed v <&- >&- 2>&- && "$@" get closed --print-value-only <&-'
    command = ["sh", "-c", script, "sh", *RAFTKV, "--endpoints", node.endpoints[0]]
    assert subprocess.run(command, capture_output=True, check=True).stdout == b"v\n"


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_watch_ends_when_its_reader_has_seen_enough(node: ServerCluster, unbuffered: str) -> None:
    node.nodes[0].caller.ask(rpc.PutRequest(key=b"long", value=os.urandom(400_000)))
    environment = os.environ | {"PYTHONUNBUFFERED": unbuffered}
    command = [*RAFTKV, "--endpoints", node.endpoints[0], "watch", "long", "--rev", "1"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as watching:
        assert watching.stdout is not None
        assert watching.stderr is not None
        assert watching.stdout.read(1) == b"P"
        watching.stdout.close()
        assert watching.stderr.read() == b""
    assert watching.returncode == 141
