"""jax.distributed.initialize(cluster_detection_method="raftkv") in real processes, while the leader of the cluster is killed -9."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import BlockingClient
from raftkv.pb.rendezvous import CLOSED, DONE, SUCCEEDED
from tests.client.guides import DOCS, EXAMPLE
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.jax

GUIDE = DOCS / "training/jax.md"
SCRIPT = Path(__file__).with_name("training_process.py")
AGAIN = 75
PATIENCE_S = 100.0
NODES = ["node-0", "node-1", "node-2"]


class TrainingProcess:
    """A training process with its input and output."""

    def __init__(self, node: str, endpoints: str, script: Path = SCRIPT, **variables: str) -> None:
        environment = {
            **os.environ,
            "JAX_PLATFORMS": "cpu",
            "RAFTKV_ENDPOINTS": endpoints,
            "RAFTKV_JOB": "train",
            "RAFTKV_MIN_NODES": str(len(NODES)),
            "RAFTKV_NODE": node,
            "RAFTKV_TTL": "5",
            "RAFTKV_LOCAL_ADDRESS": "127.0.0.1",
            **variables,
        }
        command = [sys.executable, str(script)]
        self._process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def next_line(self) -> dict[str, Any]:
        """Returns its next line, without those of gloo."""
        assert self._process.stdout is not None
        while not (line := self._process.stdout.readline()).startswith("{"):
            assert line, "it has ended"
        heard: dict[str, Any] = json.loads(line)
        return heard

    def everything(self) -> str:
        """Returns its remaining output, once it has ended successfully."""
        said, _ = self._process.communicate(timeout=PATIENCE_S)
        assert self._process.returncode == 0
        return said

    def add(self, number: int) -> None:
        """Lets the process contribute `number * (id + 1)` to the sum of all processes."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{number}\n")
        self._process.stdin.flush()

    def finish(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()

    def kill(self) -> None:
        self._process.kill()

    def end(self) -> int:
        """Waits for its end, and returns the exit code."""
        assert self._process.stdout is not None
        code = self._process.wait(PATIENCE_S)
        self._process.stdout.close()
        if self._process.stdin is not None:
            self._process.stdin.close()
        return code


@contextmanager
def processes(endpoints: str, *nodes: str) -> Iterator[list[TrainingProcess]]:
    started = [TrainingProcess(node, endpoints) for node in nodes]
    try:
        yield started
    finally:
        for process in started:
            process.kill()
            process.end()


def add(those: list[TrainingProcess], number: int) -> list[float]:
    for process in those:
        process.add(number)
    return [process.next_line()["sum"] for process in those]


def test_processes_compute_a_sum_while_leaders_are_killed(tmp_path: Path) -> None:
    with RaftkvCluster(tmp_path, size=3) as cluster:
        endpoints = ",".join(cluster.endpoints)
        with processes(endpoints, *NODES[:2]) as two:
            for process in two:
                assert process.next_line() == {"started": True}
            first = cluster.leader()
            first.kill()
            with processes(endpoints, NODES[2]) as third:
                assert third[0].next_line() == {"started": True}
                everybody = [*two, *third]
                told = [process.next_line() for process in everybody]
                assert sorted(what["process"] for what in told) == [0, 1, 2]
                assert {(what["count"], what["round"]) for what in told} == {(3, 1)}
                assert add(everybody, 1) == [6.0] * 3
                first.start()
                cluster.wait_ready([first])
                cluster.leader().kill()
                assert add(everybody, 2) == [12.0] * 3
                for process in everybody:
                    process.finish()
                assert [process.end() for process in everybody] == [0, 0, 0]
        with BlockingClient(cluster.endpoints, timeout=20) as client:
            standing = client.rendezvous("train").look()
        assert (standing.phase, standing.outcome) == (CLOSED, SUCCEEDED)


def test_death_of_a_process_ends_the_round_and_the_next_has_the_same_ids(tmp_path: Path) -> None:
    with RaftkvCluster(tmp_path, size=1) as cluster:
        (endpoint,) = cluster.endpoints
        with processes(endpoint, *NODES) as first:
            told = [(process.next_line(), process.next_line())[1] for process in first]
            coordinator = next(process for process, what in zip(first, told, strict=True) if what["process"] == 0)
            doomed, other = (process for process in first if process is not coordinator)
            doomed.kill()
            assert coordinator.end() == AGAIN
            assert other.end() != 0, "by itself, or by JAX, whose coordinator is gone"
        with processes(endpoint, *NODES) as second:
            again = [(process.next_line(), process.next_line())[1] for process in second]
            assert [what["process"] for what in again] == [what["process"] for what in told]
            assert {what["round"] for what in again} == {2}
            assert add(second, 1) == [6.0] * 3


def test_program_of_the_guide_works(tmp_path: Path) -> None:
    script = tmp_path / "train.py"
    script.write_text(EXAMPLE.findall(GUIDE.read_text())[0])
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        started = [TrainingProcess(node, cluster.endpoints[0], script) for node in NODES]
        said = sorted(process.everything() for process in started)
    assert said == [f"process {number} of 3\n" for number in range(3)]


@pytest.mark.timeout(300)
def test_job_outlives_a_long_c_call_a_notice_and_a_hang(tmp_path):
    def run():
        variables = {"MIN_NODES": "2", "TTL": "3", "HANG_TIMEOUT": "8s", "RESTART_HUNG": "yes", "REQUEUE_EXIT_CODE": "75"}
        variables = {f"RAFTKV_{name}": value for name, value in variables.items()}
        started = [TrainingProcess(node, cluster.endpoints[0], SCRIPT.with_name("looping.py"), **variables) for node in "ab"]
        try:
            return [process.end() for process in started]
        finally:
            for process in started:
                process.kill()

    with RaftkvCluster(tmp_path) as cluster, BlockingClient(cluster.endpoints, timeout=20) as client:
        job = client.rendezvous("train")
        assert run() == [AGAIN, AGAIN]
        assert (job.status().restarts, job.latest().step >= 3) == (0, True)
        assert -signal.SIGKILL in run()
        assert (job.status().restarts, job.status().hangs) == (1, 1)
        assert run() == [0, 0]
        assert job.status().outcome == SUCCEEDED


BEGINS = """
import itertools, os, signal, sys, time
import jax, raftkv.jax
from jax.experimental.multihost_utils import reached_preemption_sync_point
jax.distributed.initialize(cluster_detection_method="raftkv", initialization_timeout=60)
"""
OWN_STOPS = {
    "handler": "signal.signal(signal.SIGTERM, lambda *_: sys.exit(0)); signal.raise_signal(signal.SIGTERM)",
    "service": "signal.raise_signal(signal.SIGTERM); any(time.sleep(0.02) or reached_preemption_sync_point(n) for n in itertools.count())",
}


@pytest.mark.parametrize("stop", OWN_STOPS)
def test_program_that_handles_a_notice_itself_and_exits_with_0_has_not_succeeded(tmp_path, stop):
    (tmp_path / "train.py").write_text(BEGINS + OWN_STOPS[stop])
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=20) as client:
        process = TrainingProcess(
            "a", cluster.endpoints[0], tmp_path / "train.py", RAFTKV_MIN_NODES="1", RAFTKV_REQUEUE_EXIT_CODE="75"
        )
        assert (process.end(), client.rendezvous("train").status().paused) == (AGAIN, True)


def test_process_that_has_finished_does_not_exit_with_0_if_another_one_is_stopped(tmp_path):
    (tmp_path / "a.py").write_text(BEGINS)
    (tmp_path / "b.py").write_text(f"{BEGINS}sys.stdin.read(); {OWN_STOPS['handler']}")
    variables = {"RAFTKV_MIN_NODES": "2", "RAFTKV_REQUEUE_EXIT_CODE": "75"}
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=20) as client:
        a, b = (TrainingProcess(node, cluster.endpoints[0], tmp_path / f"{node}.py", **variables) for node in "ab")
        cluster.wait_until(lambda: client.rendezvous("train").status("a").role == DONE, "one process has finished")
        b.finish()
        assert (a.end(), b.end()) == (AGAIN, AGAIN)


def test_process_that_has_finished_does_not_keep_another_one_in_the_shutdown_of_jax(tmp_path):
    (tmp_path / "train.py").write_text(f"{BEGINS}if os.environ['RAFTKV_NODE'] == 'b': jax.distributed.shutdown()")
    variables = {"RAFTKV_MIN_NODES": "2", "RAFTKV_REQUEUE_EXIT_CODE": "75"}
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        started = [TrainingProcess(node, cluster.endpoints[0], tmp_path / "train.py", **variables) for node in "ab"]
        try:
            assert [process.end() for process in started] == [0, 0]
        finally:
            for process in started:
                process.kill()
