"""torchrun with one name for all members."""

import os
import subprocess

import pytest

from raftkv.pb import rendezvous as pb
from tests.harness.named_cluster import NamedCluster
from tests.harness.namespaces import needs_namespaces
from tests.torch.agents import PATIENCE_S, TORCHRUN


@pytest.mark.exhaustive
@needs_namespaces
def test_an_agent_leaves_a_stopped_member_for_another_address_of_the_name():
    with NamedCluster() as cluster:
        leader = cluster.leader()
        first = next(number for number, node in enumerate(cluster.nodes) if node is not leader)
        cluster.name_has(cluster.addresses[first])
        endpoint = cluster.environment["RAFTKV_ENDPOINTS"]
        worker = ["--no-python", "sh", "-c", "echo training; read finish"]
        command = [*cluster.inside, *TORCHRUN, "--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoint}", "--rdzv-id=job", *worker]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, env={**os.environ, **cluster.environment}, **pipes) as agent:
            try:
                assert agent.stdout.readline() == "training\n"
                cluster.name_has(cluster.addresses[first], *cluster.addresses)
                cluster.nodes[first].pause()
                agent.communicate("\n", timeout=PATIENCE_S)
            finally:
                agent.kill()
                cluster.nodes[first].resume()
        assert agent.returncode == 0
        assert cluster.client(timeout=30).rendezvous("job").status().outcome == pb.SUCCEEDED
