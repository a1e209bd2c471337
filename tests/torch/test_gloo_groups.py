"""Real gloo connects through the endpoints' copies: subgroups, a late rank and a second init, while the leader dies."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.tcpstore import Namespace
from raftkv.tcpstore.keyspace import Space
from raftkv.torch import StoreServer
from raftkv.torch.background import Access
from tests.harness.raftkv import RaftkvCluster

PROGRAM = Path(__file__).parent / "programs" / "connecting_groups.py"


@pytest.mark.sampled(3)
@pytest.mark.parametrize("variable", ["UNUSED", "TORCH_GLOO_LAZY_INIT", "GLOO_ENABLE_STORE_V2_API"])
def test_groups_connect_while_the_leader_dies(variable, start_cluster, monkeypatch):
    read, keys_read = Space._read, []
    monkeypatch.setattr(Space, "_read", lambda self, keys, *rest: keys_read.extend(keys) or read(self, keys, *rest))
    cluster = start_cluster(RaftkvCluster, size=3)
    leader, where = cluster.leader(), (Access(",".join(cluster.endpoints)), Namespace("groups", "1"))
    with StoreServer(*where) as one, StoreServer(*where) as other:
        command = [sys.executable, PROGRAM, *(str(server.port) for server in (one, one, other, other))]
        environment = os.environ | {variable: "1"}
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True) as ranks:
            try:
                assert any("connecting" in line for line in ranks.stdout)
                leader.kill()
                ranks.communicate()
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(ranks.pid, signal.SIGKILL)
    assert ranks.returncode == 0
    if variable != "TORCH_GLOO_LAZY_INIT":
        assert sum(b"//cpu//" in key for key in keys_read) == 6, "only the late rank's own wait reads addresses"
