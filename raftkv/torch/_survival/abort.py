"""Ends the process groups of a world while the process goes on, also if the main thread waits for a peer that will never respond.

    waits in            ended by
    NCCL                the communicator's abort, as in torch's `_abort_process_group`
    gloo                a shutdown of its sockets, which it takes for the loss of its peers. gloo's own `abort` does nothing
    the job's store     likewise

gloo does not expose its sockets. Each of its event loops is an epoll instance with a listening socket and the connections to the
peers, and gloo gives those a timeout for sending and one for receiving, which other users of epoll have no use for.
"""
# ruff: noqa: SLF001 (torch has no public interface for an abort)

import os
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

from raftkv.torch._loop.agreement import VOTES

_TIMEVAL_BYTES = 16


class Abort:
    """For the world of the current environment."""

    def __init__(self) -> None:
        self._store = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        self._aborted: list[Any] = []
        """NCCL backends."""

    def interrupt(self) -> None:
        """Makes collectives and waits in the store fail. Repeat it until the main thread is back, which may create more groups."""
        with ExitStack() as duplicates:
            sockets = {number: duplicates.enter_context(each) for number, each in _tcp_sockets()}
            for connection in (*_of_gloo(sockets), *self._of_store(sockets)):
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
        self._abort_nccl()

    def destroy(self) -> None:
        """Lets `init_process_group` be called again. Only the main thread may call this."""
        self.interrupt()
        self._aborted.clear()
        if dist.is_initialized():
            dist.destroy_process_group()
        c10d._world.group_count = (
            0  # a failed `init_process_group` has counted a group, and the count is part of the store's keys
        )

    def _of_store(self, sockets: dict[int, socket.socket]) -> Iterator[socket.socket]:
        host, port = self._store
        for each in sockets.values():
            with suppress(OSError):
                peer_host, peer_port = each.getpeername()[:2]
                if peer_port == port and peer_host.removeprefix("::ffff:") in {
                    at[4][0] for at in socket.getaddrinfo(host, port)
                }:
                    yield each

    def _abort_nccl(self) -> None:
        """In the order of the groups' names, and as one NCCL group call, so that the aborts cannot wait for each other."""
        if not dist.is_nccl_available():
            return
        backends = []
        for group, _ in sorted(c10d._world.pg_names.items(), key=lambda item: item[1], reverse=True):
            with suppress(RuntimeError):  # the group has no backend for CUDA
                backends.append(group._get_backend(torch.device("cuda")))
        backends = [each for each in backends if isinstance(each, dist.ProcessGroupNCCL) and each not in self._aborted]
        if backends:
            self._aborted += backends
            backends[0]._group_start()
            for backend in backends:
                backend.abort()
            backends[0]._group_end()


@contextmanager
def meeting_before_gloo_connects() -> Iterator[None]:
    """Makes the members of a new group wait for each other in the store, where they can be interrupted.

    Nothing interrupts gloo while it waits for a peer to connect. Without the meeting it would do so for as long as a new worker needs
    to start, and a failure in that time would hold survivors until `stay_timeout`. The members of the group for votes have just met.
    """
    create = c10d._new_process_group_helper

    def meet_and_create(*args: Any, **options: Any) -> Any:
        size, rank, _ranks, backend, store, name, *_ = args
        if rank is not None and size > 1 and backend != dist.Backend.NCCL and options.get("group_desc") != VOTES:
            key = f"raftkv/meeting/{name}"
            meeting, place = divmod(store.add(key, 1) - 1, size)  # a program may destroy its groups, and use their names again
            if place == size - 1:
                store.set(f"{key}/{meeting}", "")
            store.wait([f"{key}/{meeting}"], options.get("timeout") or store.timeout)
        return create(*args, **options)

    c10d._new_process_group_helper = meet_and_create
    try:
        yield
    finally:
        c10d._new_process_group_helper = create


def _descriptors(kind: str) -> Iterator[int]:
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # closed meanwhile
            if str(link.readlink()).startswith(kind):
                yield int(link.name)


def _tcp_sockets() -> Iterator[tuple[int, socket.socket]]:
    """Duplicates, by the original's number, which another thread may close and use again at any time."""
    for number in _descriptors("socket:"):
        try:
            duplicate = os.dup(number)
        except OSError:
            continue
        try:  # with SOCK_NONBLOCK Python leaves the mode, which the original shares, as it is
            found = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK, fileno=duplicate)
        except OSError:
            os.close(duplicate)
            continue
        if found.proto == socket.IPPROTO_TCP:
            yield number, found
        else:
            found.close()


def _of_gloo(sockets: dict[int, socket.socket]) -> Iterator[socket.socket]:
    for epoll in _descriptors("anon_inode:[eventpoll]"):
        try:
            numbers = re.findall(r"^tfd:\s*(\d+)", Path(f"/proc/self/fdinfo/{epoll}").read_text(), re.MULTILINE)
        except OSError:
            continue
        watched = [sockets[number] for number in map(int, numbers) if number in sockets]
        if any(each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) for each in watched):
            yield from filter(_has_timeouts, watched)


def _has_timeouts(connection: socket.socket) -> bool:
    options = (socket.SO_SNDTIMEO, socket.SO_RCVTIMEO)
    return all(any(connection.getsockopt(socket.SOL_SOCKET, option, _TIMEVAL_BYTES)) for option in options)
