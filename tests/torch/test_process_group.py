"""Process groups of gloo over endpoints and over our Store."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest
import torch
import torch.distributed as dist

from raftkv.tcpstore import Namespace
from raftkv.torch import Store, StoreServer
from raftkv.torch.background import Access
from raftkv.torch.init_method import rendezvous

WORKER = Path(__file__).with_name("worker_of_group.py")


def test_three_processes_at_two_endpoints_form_a_group(endpoints: str) -> None:
    namespace = Namespace("group", "1")
    with StoreServer(Access(endpoints), namespace) as one, StoreServer(Access(endpoints), namespace) as other:
        workers = [
            subprocess.Popen(
                [sys.executable, str(WORKER), server.host, str(server.port), str(rank), "3"],
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            for rank, server in enumerate((one, other, one))
        ]
        outputs = [worker.communicate(timeout=100)[0] for worker in workers]
    assert [worker.returncode for worker in workers] == [0] * 3, outputs


def test_group_of_one_over_the_store(endpoints: str) -> None:
    store = Store(Access(endpoints), Namespace("group", "2"))
    dist.init_process_group("gloo", store=store, rank=0, world_size=1)
    value = torch.ones(1)
    dist.all_reduce(value)
    dist.barrier()
    dist.destroy_process_group()
    store.close()
    assert value.item() == 1.0


def test_group_of_one_by_its_address(endpoints: str) -> None:
    dist.init_process_group("gloo", init_method=f"raftkv://{endpoints}/by%20address?rank=0&world_size=1")
    assert dist.get_world_size() == 1
    dist.barrier()
    dist.destroy_process_group()


def exchange(url, ranks, size, run, timeout_s=30.0):
    """Each rank publishes its address and reads all, as gloo does. Returns the addresses that were read."""

    def one(rank):
        store, _, _ = next(rendezvous(f"{url}?rank={rank}&world_size={size}", timedelta(seconds=timeout_s)))
        with closing(store):
            assert not store.check([str(rank)])
            store.set(str(rank), run)
            return store.multi_get([str(other) for other in range(size)])

    with ThreadPoolExecutor(size) as threads:
        return {address for found in threads.map(one, ranks) for address in found}


def test_each_run_under_one_address_has_new_keys(endpoints):
    for run, size in enumerate([2, 2, 3, 1, 2]):
        assert exchange(f"raftkv://{endpoints}/repeated", reversed(range(size)), size, b"%d" % run) == {b"%d" % run}


@pytest.mark.parametrize("started", [[0, 1], [1, 2]])
def test_run_that_some_ranks_never_joined_does_not_disturb_the_next(endpoints, started):
    url = f"raftkv://{endpoints}/partial-{started[0]}"
    with pytest.raises(dist.DistError):
        exchange(url, started, 3, b"first", timeout_s=0.5)
    assert exchange(url, [2, 1, 0], 3, b"second") == {b"second"}
