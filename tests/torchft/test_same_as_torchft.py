"""torchft's client tells no difference between torchft's own lighthouse and the cluster's."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.raftkv import RaftkvCluster
from tests.torchft.processes import lighthouse, program, set_options

OPTIONS = {"min_replicas": 2, "join_timeout_ms": 1000, "heartbeat_timeout_ms": 1500}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftkvCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=3) as cluster:
        yield cluster


def call(function: str, *arguments: str) -> Any:
    """Returns the result of a function of programs/clients.py."""
    return json.loads(subprocess.check_output(program("clients.py", function, *arguments)))


@pytest.mark.parametrize("scenario", ["come_and_go", "shrink_only"])
def test_the_same_calls_have_the_same_answers(cluster: RaftkvCluster, scenario: str) -> None:
    expected = call("run_scenario_on_torchft", scenario, json.dumps(OPTIONS))
    members = [[group, f"http://{group}", f"{group}:1", 0, 2, None] for group in "ab"]
    assert expected[0] == [[1, members], [1, members]]
    for job in (f"{scenario}-nodes", f"{scenario}-beside"):
        set_options(cluster.endpoints[0], job, **OPTIONS)
    assert (
        call("run_scenario", scenario, *(f"http://{scenario}-nodes@{endpoint}" for endpoint in cluster.endpoints)) == expected
    )
    with lighthouse(",".join(cluster.endpoints), f"{scenario}-beside") as address:
        assert call("run_scenario", scenario, address) == expected


def test_jobs_know_nothing_of_each_other(cluster: RaftkvCluster) -> None:
    # Group x must still be live when the second process has imported torch.
    for job in ("one", "other"):
        set_options(cluster.endpoints[0], job, heartbeat_timeout_ms=60_000)
    assert call("request_quorum", f"http://one@{cluster.endpoints[0]}", "x") == [1, ["x"]]
    assert call("request_quorum", f"http://other@{cluster.endpoints[0]}", "y") == [1, ["y"]]


def test_calls_wait_out_the_death_of_the_node_that_they_were_made_at(tmp_path: Path) -> None:
    with RaftkvCluster(tmp_path, size=3) as cluster, lighthouse(",".join(cluster.endpoints), "job") as address:
        set_options(cluster.endpoints[0], "job", min_replicas=2)
        command = program("clients.py", "request_around_a_pause", address)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
            assert clients.stdout.readline() == "paused\n"
            cluster.leader().kill()
            quorum_ids, _ = clients.communicate("\n")
        assert clients.returncode == 0
        assert json.loads(quorum_ids) == [1, 1]
