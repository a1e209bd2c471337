"""Identical nodes get the ranks of their workers without the store, and these are the ranks that torch would assign."""

from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.torch.agents import Agent, agents

SHOW = 'echo "rank $RANK/$WORLD_SIZE, $ROLE_NAME $ROLE_RANK/$ROLE_WORLD_SIZE, local $LOCAL_RANK."'


@pytest.mark.parametrize(
    ("role", "workers", "expected"),
    [
        ("trainer", 2, ["2/4, trainer 2/4, local 0", "3/4, trainer 3/4, local 1"]),
        ("reader", 2, ["2/4, reader 0/2, local 0", "3/4, reader 1/2, local 1"]),
    ],
)
def test_only_nodes_that_differ_exchange_their_ranks(
    endpoints: str, tmp_path: Path, role: str, workers: int, expected: list[str]
) -> None:
    job = f"ranks-{role}-{workers}"

    def agent(node: str, role: str, workers: int) -> Agent:
        arguments = ["--nnodes", "2", "--nproc-per-node", str(workers), "--role", role, "--rdzv-backend", "raftkv"]
        arguments += [
            "--rdzv-endpoint",
            endpoints,
            "--rdzv-id",
            job,
            "--rdzv-conf",
            f"node={node},rank_order=natural,success_delay=0",
        ]
        return Agent(node, [*arguments, "--no-python", "sh", "-c", SHOW], folder=tmp_path, environment={})

    first, second = agent("a", "trainer", 2), agent("b", role, workers)
    with agents(first, second), BlockingClient(endpoints, timeout=20) as client:
        assert (first.wait(), second.wait()) == (0, 0)
        keys = client.range(f"/raftkv/store/{job}/", prefix=True).count
    assert sorted(second.said(r"rank (\d+/.*)\.")) == expected
    assert (keys == 0) == ((role, workers) == ("trainer", 2))
