"""raftkv's gloo groups on two machines whose host names resolve to 127.0.1.1. Each is a network namespace."""

import os
import socket
import subprocess
from pathlib import Path

import pytest
import torch
import torch.distributed as dist

from raftkv.torch._loop import agreement
from raftkv.torch._loop.async_saves import can_save_async, group_for_saves
from raftkv.torch._loop.staging import write_async
from tests.frameworks import unshared
from tests.frameworks.programs import note
from tests.frameworks.worlds import FORKS, Job
from tests.harness.namespaces import needs_namespaces

pytestmark = [
    needs_namespaces,
    pytest.mark.usefixtures("simulation"),
    pytest.mark.filterwarnings("ignore:TypedStorage"),  # the checkpoint writer of torch 2.10 uses it
]


def on_two_machines(source):
    unshared.unshare(unshared.USERS | unshared.NETWORK | unshared.HOST_NAME)
    socket.sethostname("127.0.1.1")
    meeting = FORKS.Barrier(2, timeout=60)
    second = FORKS.Process(target=worker, args=(1, source, meeting), daemon=True)
    second.start()
    worker(0, source, meeting)
    second.join()
    assert second.exitcode == 0


def worker(rank, source, meeting):
    address = f"10.0.0.{rank + 1}"
    if rank:
        unshared.unshare(unshared.NETWORK)
        subprocess.run(f"ip link add eth0 type veth peer name eth0 netns {os.getppid()}", shell=True, check=True)
    meeting.wait()
    subprocess.run(f"ip link set lo up && ip address add {address}/24 dev eth0 && ip link set eth0 up", shell=True, check=True)
    meeting.wait()
    os.environ.pop("GLOO_SOCKET_IFNAME", None)
    os.environ["NCCL_SOCKET_IFNAME"] = "eth0"
    torch.cuda.set_device(rank)
    dist.init_process_group("nccl", Path("store").absolute().as_uri(), rank=rank, world_size=2)
    del os.environ["NCCL_SOCKET_IFNAME"]  # the real NCCL needs none
    values = {"NCCL_SOCKET_IFNAME": "eth0", "RAFTKV_ENDPOINTS": "10.0.0.1:2379", "RAFTKV_NODE_ADDRESS": address}
    if source:
        os.environ[source] = values[source]

    agreement.prepare_votes()
    assert agreement.any_worker(rank == 1) == [True]
    note("has gloo", agreement._group_for_votes() is not None)
    if can_save_async():
        write_async({"weights": torch.ones(3).cuda()}, "saved", group_for_saves())()
    assert "GLOO_SOCKET_IFNAME" not in os.environ
    assert dist.distributed_c10d.ProcessGroupGloo is dist.ProcessGroupGloo
    meeting.wait()


@pytest.mark.parametrize("source", ["NCCL_SOCKET_IFNAME", "RAFTKV_ENDPOINTS", "RAFTKV_NODE_ADDRESS"])
def test_votes_and_async_saves_use_the_address_of_the_node(endpoints, tmp_path, source):
    assert Job(endpoints, tmp_path, on_two_machines, source=source).run().of("has gloo") == [True, True]
    assert (tmp_path / "saved/.metadata").exists()


def test_without_any_address_the_workers_use_nccl_and_do_not_try_gloo(endpoints, tmp_path):
    world = Job(endpoints, tmp_path, on_two_machines, source="").run()
    assert world.of("has gloo") == [False, False]
    assert "a host name resolves to a loopback address" in world.output
    assert "the training waits for each save" in world.output
