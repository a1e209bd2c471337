"""A job whose parts are killed -9 in turn ends with the loss of an undisturbed run."""

import os
import signal
from collections.abc import Mapping
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import torch
import torch.distributed as dist

from raftkv.client import BlockingClient
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.torch.agents import EXAMPLES, agents, descendants, losses, registered, wait_until

JOB = "killed"
STEPS = {"TRAIN_STEPS": "300", "TRAIN_STEP_S": "0.02"}
"""Three times as many as are trained until the last kill."""


@pytest.mark.timeout(300)  # twelve processes import torch
def test_kills_of_worker_leader_agent_and_host_do_not_change_the_loss(
    cluster: ServerCluster, endpoints: str, tmp_path: Path
) -> None:
    made = {node: registered(node, endpoints, JOB, tmp_path, nodes="1:3", workers=1, environment=STEPS) for node in "abc"}
    with agents(*made.values()), BlockingClient(cluster.endpoints, timeout=20) as client:
        job = client.rendezvous(JOB)

        def trained(number: int, watched: str) -> list[str]:
            """Waits for a checkpoint of this round, and returns its nodes by rank."""
            wait_until(lambda: any(each.round == number for each in job.checkpoints()), made[watched])
            return [node.node for node in job.world(number).nodes]

        host, doomed, survivor = trained(1, "a")
        first = job.latest()
        weights = torch.load(first.shards[0].location)

        (worker,) = descendants(made[doomed].process.pid)
        os.kill(worker, signal.SIGKILL)
        assert trained(2, host) == [host, doomed, survivor]
        assert job.look().reason.startswith(f"worker failed on {doomed}: rank 1 on ")

        leader = cluster.leader()
        leader.kill()
        before = job.latest().step
        wait_until(lambda: job.latest().step > before, made[host])
        assert job.look().round == 2, "no worker was started again"
        leader.start()

        (orphan,) = descendants(made[doomed].process.pid)
        made[doomed].process.kill()
        assert trained(3, host) == [host, survivor]
        assert job.look().reason == f"{doomed} died"
        cluster.wait_until(lambda: not runs(orphan), "the worker without an agent has ended")

        cluster.wait_ready()
        leader = cluster.leader()  # on the host of rank 0
        leader.kill()
        made[host].kill()
        assert trained(4, survivor) == [survivor]
        assert made[survivor].wait() == 0
        leader.start()
        cluster.wait_ready()
    assert losses(made[survivor]) == [undisturbed(weights, first.step, tmp_path)]


def runs(pid: int) -> bool:
    """Whether a process exists that has not ended; a zombie has."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def undisturbed(weights: Mapping[str, Any], step: int, folder: Path) -> str:
    """The loss of one worker, in this process, that continues from this checkpoint."""
    specification = spec_from_file_location("train_registered", EXAMPLES / "train_registered.py")
    example = module_from_spec(specification)
    with patch.dict(os.environ, {**STEPS, "TRAIN_STEP_S": "0", "LOCAL_RANK": "1"}):  # the first worker saves checkpoints
        specification.loader.exec_module(example)
        training = example.Training(None, folder)
        training.model.load_state_dict(weights)
        training.step = step
        threads = torch.get_num_threads()
        torch.set_num_threads(1)  # as torchrun does for its workers
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
        try:
            example.train(training, slice(example.BATCH))
        finally:
            dist.destroy_process_group()
            torch.set_num_threads(threads)
    inputs, wanted = example.batch(example.STEPS)
    return f"{torch.nn.functional.mse_loss(training.model(inputs), wanted).item():.12f}"
