"""What is known of a job whose workers fail: who failed first, and how."""

from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.torch.agents import Agent, agents, wait_until

PROGRAM = Path(__file__).parent / "programs" / "failing.py"


def agent(name: str, endpoints: str, job: str, folder: Path, restarts: int) -> Agent:
    arguments = ["--nnodes", "2", "--nproc-per-node", "1", "--max-restarts", str(restarts), "--rdzv-backend", "raftkv"]
    arguments += ["--rdzv-endpoint", endpoints, "--rdzv-id", job, "--local-addr", "127.0.0.1"]
    arguments += ["--rdzv-conf", f"node={name},rank_order=natural", str(PROGRAM)]
    return Agent(f"{job}-{name}", arguments, folder=folder, environment={})


@pytest.mark.parametrize("restarts", campaign([0], [0, 3]))
def test_first_failed_worker_is_the_reason_with_the_end_of_its_traceback(endpoints: str, tmp_path: Path, restarts: int) -> None:
    name = f"failing-{restarts}"
    made = [agent(node, endpoints, name, tmp_path, restarts) for node in ("a", "b")]
    with agents(*made), BlockingClient(endpoints.split(","), timeout=20) as client:
        job = client.rendezvous(name)
        failure = "rank 1 on 127.0.0.1, exit code 1: ValueError: no data (failing.py:15 in main)"
        if restarts:
            wait_until(lambda: made[1].begun(2), made[1])
            standing = job.look()
            assert (standing.round, standing.restarts, standing.reason) == (2, 1, f"worker failed on b: {failure}")
        else:
            assert [each.wait() for each in made] == [1, 1]
            standing = job.look()
            assert (standing.outcome, standing.reason) == (pb.FAILED, f"b failed: {failure}")
