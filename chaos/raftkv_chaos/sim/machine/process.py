"""The process of a user's program: an event loop and a clock of its own, on which raftkv's real client runs unchanged.

    running --pause----> paused       no callback runs; all clocks go on, as after SIGSTOP
    running --suspend--> suspended    the loop's clock stands still, too, as on a laptop that sleeps
    any     --kill-----> dead         its connections end, and its tasks unwind without reaching the network

Machine 3 has the name `n3`, and CLUSTER_NAME has the addresses of all machines. No real socket is ever connected.
"""

import asyncio
import errno
import io
import os
import socket
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from itertools import count
from math import inf
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftkv._runtime.clock import _BOOT_CLOCK
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv_chaos.faults import CLIENTS
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.local_socket import LocalSocket
from raftkv_chaos.sim.machine.loop import NumberedTask, Timer
from raftkv_chaos.sim.machine.node import CANCEL_INTERVAL_S
from raftkv_chaos.sim.machine.sockets import Host

CLUSTER_NAME = "raftkv"
LATENESS_S = 1e-9
"""Of every timer, as on a real clock: after rounding, a callback could otherwise find that its time has not come, for ever."""
_SUBNET = "127.77.0."


class ClientProcess(asyncio.AbstractEventLoop):
    """The part of an event loop that the client uses. Callbacks see it as the running loop."""

    def __init__(self, cluster: SimCluster, name: str, rng: Random, machine: int = CLIENTS) -> None:
        """`machine`: its number in the links of the network."""
        self.name = name
        self.rng = rng
        self.host = Host(machine, self)
        self.dead = False
        self.paused = False
        self.accept: Callable[[], Any]
        """Creates the protocol for a connection to the server that this process has started."""
        self.proxies: dict[int, Any] = {}
        """By port (raftkv_chaos.sim.machine.proxy). All other ports lead to the member itself."""
        self._cluster = cluster
        self._loop = cluster.sockets.loop
        self._suspended_s = 0.0
        self._suspended_at: float | None = None
        self._held: deque[Timer] = deque()
        """Callbacks that came due during a pause."""
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._task_numbers = count()
        self._accept_local: Any = None
        self.local_stall_until = 0.0
        """Unix sockets deliver nothing before this time."""
        self._dialled: dict[socket.socket, tuple[int, int]] = {}

    # --- time and callbacks ----------------------------------------------------------------------------------------

    def time(self) -> float:
        return (self._loop.time() if self._suspended_at is None else self._suspended_at) - self._suspended_s

    def suspended_s(self) -> float:
        """Like `raftkv._runtime.clock.suspended_s`."""
        return self._suspended_s + (0.0 if self._suspended_at is None else self._loop.time() - self._suspended_at)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # untyped arguments
        timer = Timer()
        timer.callback, timer.args = callback, args
        timer.context = copy_context() if context is None else context
        self._loop.call_soon(self._run, timer, context=timer.context)
        return timer

    call_soon_threadsafe = deliver = call_soon  # type: ignore[assignment] # as above

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # as above
        timer = Timer(when)
        timer.callback, timer.args = callback, args
        timer.context = copy_context() if context is None else context
        self._loop.call_at(
            max(when + self._suspended_s, self._loop.time()) + LATENESS_S, self._run, timer, context=timer.context
        )
        return timer

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # as above
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def _run(self, timer: Timer) -> None:
        if timer.callback is None or self.is_closed():
            return
        if self.paused:
            self._held.append(timer)
        elif timer.real + self._suspended_s > self._loop.time():  # the machine was suspended meanwhile
            self._loop.call_at(timer.real + self._suspended_s + LATENESS_S, self._run, timer, context=timer.context)
        else:
            self.evaluate(timer.callback, *timer.args)

    def evaluate[T](self, function: Callable[..., T], *args: Any) -> T:
        """Calls a function within this process. During a pause, that shows what the program would see if it continued now."""
        outer, outer_suspended_s = asyncio._get_running_loop(), _BOOT_CLOCK._suspended_s
        asyncio._set_running_loop(self)
        _BOOT_CLOCK._suspended_s = self.suspended_s()
        try:
            return function(*args)
        finally:
            asyncio._set_running_loop(outer)
            _BOOT_CLOCK._suspended_s = outer_suspended_s

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = NumberedTask(next(self._task_numbers), coro, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def note_waits(self) -> None:
        """Logs where each task waits."""
        for task in self._tasks:
            awaited: Any = task.get_coro()
            places = []
            while frame := getattr(awaited, "cr_frame", None):
                places.append(f"{frame.f_code.co_qualname}:{frame.f_lineno}")
                awaited = awaited.cr_await
            self._cluster.note(self.name, f"waits in {' > '.join(places)}")

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return self.dead and not self._tasks

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self._loop.call_exception_handler(context)

    # --- the network -----------------------------------------------------------------------------------------------

    async def getaddrinfo(self, host: Any, port: Any, **_options: Any) -> Any:
        await asyncio.sleep(self._cluster.sockets.latency_s())
        numbers = [each.number for each in self._cluster.reachable() if host in {CLUSTER_NAME, f"n{each.number}"}]
        if not numbers:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (f"{_SUBNET}{number}", port)) for number in numbers]

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        sock.close()
        if isinstance(address, str):
            return
        number = int(address[0].removeprefix(_SUBNET))
        self._dialled[sock] = number, address[1]
        await self._cluster.sockets.reach(self.host.number, number)
        self._listener(number)

    async def create_connection(self, make: Any, *, sock: socket.socket, ssl: object, **options: Any) -> Any:  # type: ignore[override] # as the client calls it
        number, port = self._dialled.pop(sock)
        instance = self._listener(number)
        protocol, server = make(), Host(instance.number, instance.time)
        if port in self.proxies:
            relay = self.proxies[port].connect(self, protocol, ssl, options["server_hostname"])
            self._cluster.sockets.establish(self.host, relay, server, instance.accept_client())
            return relay, protocol
        if ssl is not None:  # the client probes for TLS after a connection has ended early
            raise ConnectionResetError(errno.ECONNRESET, "reset")
        return self._cluster.sockets.establish(self.host, protocol, server, instance.accept_client()), protocol

    def _listener(self, number: int) -> Any:
        instance = self._cluster.machines[number].instance
        if instance is None or self.dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "connection refused")
        return instance

    async def create_server(self, accept: Any, **_options: Any) -> Any:  # type: ignore[override] # as above
        self.accept = accept
        return SimpleNamespace(sockets=[SimpleNamespace(getsockname=lambda: ("localhost", 0))], close=lambda: None)

    async def create_unix_server(self, accept: Any, _path: str) -> Any:  # type: ignore[override] # as the relay calls it
        self._accept_local = accept
        return SimpleNamespace(close=lambda: setattr(self, "_accept_local", None))

    async def create_unix_connection(self, make: Any, **_options: Any) -> Any:  # type: ignore[override] # as above
        if self._accept_local is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "connection refused")
        near, far = (LocalSocket(self, each(), lambda: self.local_stall_until) for each in (make, self._accept_local))
        near.connect(far)

    # --- faults ----------------------------------------------------------------------------------------------------

    def pause(self, for_s: float, *, suspend: bool) -> None:
        """Pauses the process, or suspends its machine."""
        if not self.paused and not self.dead:
            self.paused, self._suspended_at = True, self._loop.time() if suspend else None
            self._cluster.note(self.name, f"is {'suspended' if suspend else 'paused'} for {for_s} s")
            self._loop.call_later(for_s, self._resume)

    def _resume(self) -> None:
        self.paused, self._suspended_s, self._suspended_at = False, self.suspended_s(), None
        while self._held:
            timer = self._held.popleft()
            self._loop.call_soon(self._run, timer, context=timer.context)

    def kill(self, *, power: bool = False) -> None:
        """Ends the process at once. With `power`, the servers do not see its connections close."""
        if not self.dead:
            self.dead = True
            self._cluster.note(self.name, "loses power" if power else "ends")
            self._cluster.sockets.disconnect(self.host, power=power)
            self._resume()
            self._unwind()

    def _unwind(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            self._loop.call_later(CANCEL_INTERVAL_S, self._unwind)


@contextmanager
def simulated_processes() -> Iterator[None]:
    """Within the block, the client learns nothing about the real process, and leaves it no leases to revoke at its exit."""
    real_urandom = os.urandom

    def urandom(size: int) -> bytes:
        loop = asyncio._get_running_loop()
        return loop.rng.randbytes(size) if isinstance(loop, ClientProcess) else real_urandom(size)

    system = SimpleNamespace(getpid=lambda: 1, gethostname=lambda: "host")
    offset_s, _BOOT_CLOCK._offset_s = _BOOT_CLOCK._offset_s, inf  # it finds no suspension by itself; `evaluate` sets them
    try:
        with (
            patch("os.urandom", urandom),
            patch("raftkv._runtime.log_line.sys", SimpleNamespace(stderr=io.StringIO())),
            patch("raftkv.client.jobs.steps.stack_of", lambda _thread: ("train", False)),
            patch.multiple("raftkv.client.owners", os=system, socket=system, _program=lambda: "program"),
            patch.multiple(HELD_LEASES, _held=set(), _handles_signals=True, _has_finalizer=True),
        ):
            yield
    finally:
        _BOOT_CLOCK._offset_s = offset_s
