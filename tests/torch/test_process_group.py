"""Process groups of gloo over endpoints and over our Store."""

import ctypes
import os
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest
import torch
import torch.distributed as dist

from raftkv.tcpstore import Namespace, protocol
from raftkv.torch import Store, StoreServer
from raftkv.torch.background import Access
from raftkv.torch.init_method import rendezvous
from tests.torch.agents import CLOCK, PATIENCE_S, descendants

WORKER = Path(__file__).parent / "programs" / "worker_of_group.py"


@pytest.mark.exhaustive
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


def test_store_of_an_address_answers_while_the_interpreters_lock_is_held(endpoints):
    """NCCL needs a GPU, so the C library sends the request of its monitor."""
    store, _, _ = next(rendezvous(f"raftkv://{endpoints}/locked?rank=0&world_size=1"))
    assert isinstance(store, dist.TCPStore)
    key = b"/exception_dump"
    request = struct.pack("<BI", 0, protocol.MAGIC) + struct.pack("<BQQ", protocol.Query.CHECK, 1, len(key)) + key
    libc, response = ctypes.PyDLL(None), ctypes.create_string_buffer(1)  # calls of a PyDLL keep the lock
    with socket.socket() as monitor:
        monitor.connect((store.host, store.port))
        monitor.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 30, 0))
        libc.write(monitor.fileno(), request, len(request))
        assert (libc.read(monitor.fileno(), response, 1), response.raw) == (1, protocol.NOT_READY)


def test_endpoint_of_an_address_commits_the_last_write_and_ends_with_its_store(endpoints):
    before = set(descendants(os.getpid()))
    store, _, _ = next(rendezvous(f"raftkv://{endpoints}/dropped?rank=0&world_size=1&round=1"))
    (child,) = set(descendants(os.getpid())) - before
    dist.PrefixStore("group", store).set("last", "words")  # as a group does: it does not wait
    del store
    deadline = CLOCK.now() + PATIENCE_S
    with closing(Store(Access(endpoints), Namespace("dropped", "1"))) as other:
        while child in descendants(os.getpid()):
            assert CLOCK.now() < deadline
            other.check(["group/last"])
        assert other.check(["group/last"])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("end", ["sys.exit", "os._exit"])
def test_a_groups_write_right_before_the_exit_reaches_the_other_ranks(endpoints, end):
    program = f"""if True:
        import os, sys, torch.distributed as dist, raftkv.torch
        store, _, _ = next(dist.rendezvous("raftkv://{endpoints}/{end}?rank=0&world_size=1&round=1"))
        dist.PrefixStore("group", store).set("last", "x" * 500_000)
        {end}(0)
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE_S)
    with closing(Store(Access(endpoints), Namespace(end, "1"), timeout=timedelta(seconds=PATIENCE_S))) as other:
        assert other.get("group/last") == b"x" * 500_000


def test_other_ranks_see_a_write_to_the_store_of_an_address_when_it_has_returned(endpoints):
    store, _, _ = next(rendezvous(f"raftkv://{endpoints}/seen?rank=0&world_size=1&round=1"))
    with closing(store), closing(Store(Access(endpoints), Namespace("seen", "1"))) as other:
        for number in range(10):
            store.set(f"set {number}", "value")
            assert other.check([f"set {number}"])
            store.append(f"append {number}", "value")
            assert other.check([f"append {number}"])
            store.multi_set([f"multi {number}"], ["value"])
            assert other.check([f"multi {number}"])
