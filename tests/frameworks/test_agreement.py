"""Votes among real workers."""

import multiprocessing
import os
from datetime import timedelta

import pytest
import torch
import torch.distributed as dist

from raftkv.torch._loop import agreement

pytestmark = pytest.mark.filterwarnings("ignore")


def on_two_workers(work, folder):
    def main(rank):
        dist.init_process_group("gloo", f"file://{folder}/store", timedelta(seconds=77), 2, rank)
        work(rank)
        dist.barrier()

    workers = [multiprocessing.get_context("fork").Process(target=main, args=(rank,), daemon=True) for rank in range(2)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join(100)
        worker.kill()
    assert [worker.exitcode for worker in workers] == [0, 0]


def test_a_vote_does_not_mix_with_a_collective_of_the_program(tmp_path):
    def work(rank):
        agreement.prepare_votes()
        value = torch.ones(5)
        early = dist.all_reduce(value, async_op=True) if rank == 0 else None
        assert agreement.any_worker(rank == 1, False) == [True, False]
        (early or dist.all_reduce(value, async_op=True)).wait()
        assert value.tolist() == [2] * 5
        group = agreement._VOTING[dist.group.WORLD]()
        assert group._get_backend(torch.device("cpu")).options._timeout == timedelta(seconds=77)

    on_two_workers(work, tmp_path)


def test_workers_vote_in_the_default_group_if_one_cannot_connect(tmp_path):
    def work(rank):
        agreement.CONNECT_TIMEOUT = timedelta(seconds=1)
        if rank == 1:
            os.environ["GLOO_SOCKET_IFNAME"] = "missing0"
        agreement.prepare_votes()
        assert agreement.any_worker(rank == 1, False) == [True, False]

    on_two_workers(work, tmp_path)
