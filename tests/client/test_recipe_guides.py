"""The guides to elections and recipes, and the example programs, at real servers."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.client import programs
from tests.client.targets import at_raftkv
from tests.client.test_guide import DOCS, EXAMPLE, cluster, run  # noqa: F401 - a fixture
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster

pytestmark = [pytest.mark.builtin_transport, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[2] / "examples"


def test_examples_of_the_guide_work(endpoint: str) -> None:
    run(DOCS / "applications/recipes.md", endpoint)


@at_raftkv
def test_each_example_runs_when_pasted_into_a_file(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoint)
    examples = EXAMPLE.findall((DOCS / "applications/leader-election.md").read_text())
    assert examples
    for example in examples:
        programs.run(example.replace("127.0.0.1:2379", endpoint))


def start(example: str, *arguments: str) -> "subprocess.Popen[str]":
    command = [sys.executable, "-W", "error", str(EXAMPLES / example), *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def output_lines(process: "subprocess.Popen[str]") -> list[str]:
    out, error = process.communicate(timeout=60)
    assert (process.returncode, error) == (0, "")
    return out.splitlines()


def test_leaders_follow_each_other_and_lose_no_step(start_cluster: StartCluster) -> None:
    endpoint = start_cluster(RaftkvCluster).endpoints[0]
    with start("leader_worker.py", endpoint, "first", "1000000") as first:
        assert first.stdout is not None
        while first.stdout.readline() != "first: step 3\n":
            assert first.poll() is None
        first.kill()
        first.wait()
    with BlockingClient(endpoint, timeout=30.0) as client:
        last = int(client.get("example-step").value) + 17
    lines = output_lines(start("leader_worker_blocking.py", endpoint, "second", str(last)))
    assert lines[0].startswith("second: leads")
    steps = [int(line.rpartition(" ")[2]) for line in lines[1:]]
    assert steps == list(range(steps[0], last + 1))
    assert 4 <= steps[0] <= last


@at_raftkv
def test_after_the_loss_of_a_lock_writes_fail(endpoint: str) -> None:
    assert output_lines(start("fenced_writer.py", endpoint)) == [
        "first holds: True",
        "second holds: True",
        "first writes late: False",
    ]


@at_raftkv
def test_workers_do_each_job_once(endpoint: str) -> None:
    jobs = [f"job-{number}" for number in range(10)]
    assert output_lines(start("job_worker.py", endpoint, "put", *jobs)) == []
    lines = []
    while len(lines) < len(jobs):  # a worker ends when it has waited for a job for a second, which the node may take to respond
        workers = [start("job_worker.py", endpoint, "work") for _ in range(2)]
        lines += [line for worker in workers for line in output_lines(worker)]
    assert sorted(lines) == [f"{job} -> {job.upper()}" for job in jobs]
