"""Ends the process groups of a world while the process goes on, also if the main thread waits for a peer that will never respond.

    waits in            ended by
    NCCL                the communicator's abort, as in torch's `_abort_process_group`
    gloo                a shutdown of its sockets, which it takes for the loss of its peers. gloo's own `abort` does nothing
    the job's store     likewise

gloo does not expose its sockets. Each of its event loops is an epoll instance with a listening socket and the connections to the
peers, and gloo gives those a timeout for sending and one for receiving, which other users of epoll have no use for.
"""

import os
import re
import socket
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any

import torch.distributed as dist

from raftkv.torch._loop import torch_private
from raftkv.torch._loop.agreement import VOTES

_TIMEVAL_BYTES = 16
_RETIRED: deque[list[Any]] = deque(maxlen=16)
"""The aborted NCCL backends of the last worlds. A backend's destructor joins its watchdog, which sleeps for a minute after an error."""


class Abort:
    """Ends the world of the current environment. Create it before the process groups."""

    def __init__(self) -> None:
        self._store = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        self._aborted: list[Any] = []
        """NCCL backends."""
        os.environ["TORCH_NCCL_ASYNC_ERROR_HANDLING"] = (
            "0"  # torch's abort needs this; with torchrun's 1 the watchdog ends a survivor
        )

    def interrupt(self) -> None:
        """Makes gloo's collectives and waits in the store fail. Repeat it until the main thread is back, which may create more groups."""
        with ExitStack() as duplicates:
            sockets = {number: duplicates.enter_context(each) for number, each in _tcp_sockets()}
            for connection in (*_of_gloo(sockets), *self._of_store(sockets)):
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def destroy(self) -> None:
        """Lets `init_process_group` be called again. Only the main thread may call this."""
        self.interrupt()
        self.abort_nccl()
        torch_private.end_without_deadlock(*torch_private.all_groups())
        if self._aborted:
            _RETIRED.append(self._aborted)
            if dist.is_initialized():
                torch_private.abort_all_groups()
        elif dist.is_initialized():
            dist.destroy_process_group()
        torch_private.reset_group_count()

    def _of_store(self, sockets: dict[int, socket.socket]) -> Iterator[socket.socket]:
        host, port = self._store
        for each in sockets.values():
            with suppress(OSError):
                peer_host, peer_port = each.getpeername()[:2]
                if peer_port == port and peer_host.removeprefix("::ffff:") in {
                    at[4][0] for at in socket.getaddrinfo(host, port)
                }:
                    yield each

    def abort_nccl(self) -> None:
        """Ends NCCL's collectives without an error, so it needs an open AbortWindow."""
        if backends := [each for each in torch_private.nccl_backends() if each not in self._aborted]:
            self._aborted += backends
            torch_private.abort_together(backends)


def meeting_before_gloo_connects() -> AbstractContextManager[None]:
    """Makes the members of a new group wait for each other in the store, where they can be interrupted.

    Nothing interrupts gloo while it waits for a peer to connect. Without the meeting it would do so for as long as a new worker needs
    to start, and a failure in that time would hold survivors until `stay_timeout`. The members of the group for votes have just met.
    """

    def meet_and_create(create: Any, /, *args: Any, **options: Any) -> Any:
        size, rank, _ranks, backend, store, name, *_ = args
        if rank is not None and size > 1 and backend != dist.Backend.NCCL and options.get("group_desc") != VOTES:
            key = f"raftkv/meeting/{name}"
            meeting, place = divmod(store.add(key, 1) - 1, size)  # a program may destroy its groups, and use their names again
            if place == size - 1:
                store.set(f"{key}/{meeting}", "")
            store.wait([f"{key}/{meeting}"], options.get("timeout") or store.timeout)
        return create(*args, **options)

    return torch_private.around_new_groups(meet_and_create)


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
