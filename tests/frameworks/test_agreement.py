"""Votes among real workers."""

import faulthandler
import multiprocessing
import os
import weakref
from contextlib import suppress
from datetime import timedelta

import pytest
import torch
import torch.distributed as dist

from raftkv.torch._loop import agreement
from raftkv.torch._loop.async_saves import group_for_saves
from raftkv.torch._survival.abort import Abort

pytestmark = pytest.mark.filterwarnings("ignore")


def on_two_workers(work, folder):
    def main(rank):
        dist.init_process_group("gloo", f"file://{folder}/store", timedelta(seconds=77), 2, rank)
        work(rank)
        dist.barrier()

    in_two_processes(main)


def in_two_processes(main):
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


def in_many_worlds(work, folder):
    """On one core, so that a worker often resumes before gloo's thread has released the tensor of its last collective."""

    def repeat(rank):
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        for world in range(30):
            faulthandler.dump_traceback_later(30, exit=True, file=2)
            dist.init_process_group("gloo", f"file://{folder}/{world}", timedelta(seconds=77), 2, rank)
            work()

    in_two_processes(repeat)


def group_for_votes():
    agreement.prepare_votes()
    return agreement._group_for_votes()


@pytest.mark.parametrize("added_group", [group_for_votes, group_for_saves])
def test_an_added_group_ends_with_those_of_the_program_right_after_a_collective(added_group, tmp_path):
    default_groups = []  # they stay, because raftkv does not protect a program's own gloo groups

    def work():
        default_groups.append(dist.group.WORLD)
        group = weakref.ref(added_group())
        backend = weakref.ref(group()._get_backend(torch.device("cpu")))
        dist.all_reduce(torch.ones(1), group=group())
        dist.destroy_process_group()
        assert (group(), backend()) == (None, None)

    in_many_worlds(work, tmp_path)


def test_a_survivor_ends_its_groups_right_after_a_collective(tmp_path, monkeypatch):
    monkeypatch.setenv("MASTER_ADDR", "127.0.0.1")
    monkeypatch.setenv("MASTER_PORT", "0")
    connected = multiprocessing.get_context("fork").Barrier(2)

    def work():
        abort = Abort()
        connected.wait()
        with suppress(RuntimeError):  # the other worker may have ended its world
            dist.all_reduce(torch.ones(1))
        abort.destroy()
        assert not dist.is_initialized()

    in_many_worlds(work, tmp_path)
