"""A program behaves under `python -m raftkv.preloaded` as under `python`, except that modules are imported already."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.preloaded import ADDRESS
from raftkv.preloaded.server import PreloadedServer

PRELOADED = "ftplib"
"""A module that no program here imports."""
PROGRAM = f"""
import json, os, pickle, signal, sys, time
import beside

class Kept: pass

pickle.loads(pickle.dumps(Kept()))
imported = {PRELOADED!r} in sys.modules
print(json.dumps([sys.argv, os.getcwd(), os.environ["RANK"], sys.stdin.read(), sorted(os.sched_getaffinity(0)), imported]), flush=True)
if len(sys.argv) > 1:
    exec(sys.argv[1])
"""

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def server() -> Iterator[None]:
    server = PreloadedServer([PRELOADED])
    yield
    folder = Path(os.environ[ADDRESS]).parent
    server.close()
    assert not folder.exists()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Runs the program as torchrun would."""
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "beside.py").touch()

    def start(*command: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-u", *command],
            env={**os.environ, "RANK": "5"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=tmp_path,
            text=True,
            start_new_session=True,
        )
        return started.enter_context(process)

    with ExitStack() as started:
        yield start


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize(
    "command",
    [
        ["program.py"],
        ["-m", "program", "sys.exit(3)"],
        ["program.py", "sys.exit('no data')"],
        ["program.py", "os.kill(os.getpid(), signal.SIGKILL)"],
        ["program.py", "os.abort()"],
    ],
)
def test_program_sees_and_returns_what_it_would_under_python(start: Start, command: list[str]) -> None:
    usual, preloaded = start(*command), start("-m", "raftkv.preloaded", *command)
    (output, errors), (same_output, same_errors) = (each.communicate("input") for each in (usual, preloaded))
    assert (preloaded.returncode, same_errors) == (usual.returncode, errors)
    assert same_output == output.replace("false]", "true]")
    assert same_output != output


WAITS = (
    "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7)); print('waits', flush=True); [time.sleep(0.1) for _ in range(6000)]"
)


def waiting(start: Start) -> subprocess.Popen[str]:
    worker = start("-m", "raftkv.preloaded", "program.py", WAITS)
    worker.stdin.close()
    assert [worker.stdout.readline()[-7:-1], worker.stdout.readline()] == [" true]", "waits\n"]
    return worker


@pytest.mark.usefixtures("server")
def test_signals_reach_the_worker(start: Start) -> None:
    stopped, killed = waiting(start), waiting(start)
    os.killpg(stopped.pid, signal.SIGTERM)
    assert stopped.wait() == 7
    os.killpg(killed.pid, signal.SIGKILL)
    assert killed.stdout.read() == "", "its output is closed when it has ended"


def test_workers_end_with_the_server(start: Start) -> None:
    server = PreloadedServer([PRELOADED])
    worker = waiting(start)
    server.close()
    assert worker.wait() == -signal.SIGKILL
    assert worker.stdout.read() == ""


@pytest.mark.parametrize("module", ["", "nosuchmodule"])
def test_without_a_server_it_is_python(start: Start, module: str, capfd: pytest.CaptureFixture[str]) -> None:
    server = PreloadedServer([module]) if module else None
    worker = start("-m", "raftkv.preloaded", "program.py", "sys.exit(3)")
    output = worker.communicate("input")[0]
    assert (worker.returncode, output.count("input"), output[-7:-1]) == (3, 1, "false]")
    if server is not None:
        server.close()
        assert "No module named 'nosuchmodule'" in capfd.readouterr().err
