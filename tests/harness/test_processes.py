"""Server processes of the test rigs: their ports, signals and logs."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.embed.process import Process
from raftkv.errors import ProcessEndedError
from raftkv.testing.ports import Ports, _in_use
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster
from tests.harness.preloaded import ForkedCommand

pytestmark = pytest.mark.slow

WAIT_FOR_INPUT = "import signal; print('up', flush=True); signal.pause()"


def python(tmp_path: Path, code: str) -> Process:
    return Process("python", [sys.executable, "-c", code], log=tmp_path / "log")


def test_ports_are_taken_once_until_released() -> None:
    with Ports() as first, Ports() as second:
        taken = [first.take() for _ in range(50)] + [second.take() for _ in range(50)]
        assert len(set(taken)) == 100
        assert not second._lock(taken[0])
        assert not any(_in_use(port) for port in taken)
    with Ports() as third:
        assert third._lock(taken[0])


def test_process_that_exits_unexpectedly_shows_its_log(tmp_path: Path) -> None:
    process = python(tmp_path, "raise SystemExit('no such flag')")
    process.start()
    assert process.wait_for_end(20) == 1
    with pytest.raises(ProcessEndedError, match="no such flag"):
        process.check_running()


def test_killed_process_can_be_started_again(tmp_path: Path) -> None:
    process = python(tmp_path, WAIT_FOR_INPUT)
    process.start()
    first = process.pid
    process.kill()
    assert not process.running
    process.start()
    assert process.pid != first
    process.pause()
    process.end()
    assert not process.running


def test_terminate_returns_the_exit_status(tmp_path: Path) -> None:
    process = python(tmp_path, WAIT_FOR_INPUT)
    process.start()
    assert process.terminate() == -15


def test_cluster_whose_program_fails_shows_its_log(tmp_path: Path) -> None:
    class Broken(ServerCluster):
        target = "broken"
        program = (sys.executable, "-c", "raise SystemExit('cannot serve')")

    with pytest.raises((ProcessEndedError, NotReadyError), match="cannot serve"), Broken(tmp_path, size=3):
        pass


def test_all_threads_that_ask_for_an_exit_code_get_it() -> None:
    def code_of(command: ForkedCommand) -> int:
        while (code := command.poll()) is None:
            pass
        return code

    with Path(os.devnull).open("r+b") as nothing, ThreadPoolExecutor(8) as threads:
        for _ in range(20):
            command = ForkedCommand(
                ["--no-such-option"], stdin=nothing.fileno(), stdout=nothing.fileno(), stderr=nothing.fileno()
            )
            assert set(threads.map(code_of, [command] * 8)) == {2}
