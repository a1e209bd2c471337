"""DNS lookups that outlive the connection attempt that started them.

If the first name server hangs, each lookup takes 5 s (resolv.conf(5)), which is longer than an attempt. So all attempts on an event loop
share the pending lookup of a name, and the result of a slow lookup stands in for the next one while that is slow, too:

    lookup    |------- 5 s -------|  |------- 5 s -------|
    attempts  |-- 2 s --|-- 2 s --|  |-| connects to the first result     | the second one finds a server that has moved

The result of a quick lookup is never reused.

A call of getaddrinfo cannot be cancelled, so each gets a daemon thread to itself. The threads of an event loop would let one hanging name
delay all others, because libuv runs only two lookups at once, and delay the exit, because both libuv and asyncio join them.
"""

import asyncio
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

SLOW_S = 0.25
MAX_AGE_S = 30.0
"""Of a reused result. Another server may get the address later."""
RESERVED_THREADS = 4
"""A hanging name occupies two."""
_STANDARD_LOOPS = ("asyncio.base_events", "uvloop.loop", "uvloop")
"""Any other `getaddrinfo` of a loop is used as it is: the simulator's, the blocking client's, or one of the program."""

Addresses = Sequence[tuple[int, Any]]
"""Address families and socket addresses, in the order that the system prefers."""


class _SlowResult(NamedTuple):
    addresses: Addresses
    expires_at: float


class _Threads:
    """Runs the calls of getaddrinfo for one event loop: in an idle reserved thread, or else in a new one that ends with its call."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.initializer: Callable[[], None] | None = None
        self.wants_reserve = False
        self._reserved = 0
        self._queued: set[asyncio.Future[Sequence[Any] | Exception]] = set()
        """The outcomes of the calls that occupy a reserved thread, or wait for one."""

    def _reserve(self) -> None:
        while self.wants_reserve and self._reserved < RESERVED_THREADS and _start_thread(self._serve, self.initializer):
            self._reserved += 1

    def release(self) -> None:
        self.wants_reserve = False
        for _ in range(self._reserved):
            self._queue.put(None)
        self._reserved = 0
        self._queued.clear()  # they would keep the loop alive

    def _serve(self) -> None:
        for call in iter(self._queue.get, None):
            call()

    async def getaddrinfo(self, host: str, port: int) -> Sequence[Any]:
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Sequence[Any] | Exception] = loop.create_future()

        def call() -> None:
            found: Sequence[Any] | Exception
            try:
                found = socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM, 0, 0)
            except Exception as error:  # noqa: BLE001   # the caller gets it
                found = error
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(outcome.set_result, found)

        module = getattr(loop.getaddrinfo, "__module__", None) or type(loop).__module__  # uvloop 0.18's methods have none
        if module not in _STANDARD_LOOPS or _is_monkey_patched() or not self._submit(call, outcome):
            return await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        result = await asyncio.shield(outcome)
        if isinstance(result, Exception):
            raise result
        return result

    def _submit(self, call: Callable[[], None], outcome: asyncio.Future[Sequence[Any] | Exception]) -> bool:
        """Returns False if no thread is reserved and none can be started."""
        self._reserve()
        if len(self._queued) >= self._reserved and _start_thread(call, self.initializer):
            return True
        if not self._reserved:
            return False
        self._queued.add(outcome)
        outcome.add_done_callback(self._queued.discard)
        self._queue.put(call)
        return True


def _is_monkey_patched() -> bool:
    """Under gevent or eventlet, a thread may be a greenlet that uvloop never switches to, and each real one leaves a hub behind."""
    is_anything_patched = getattr(sys.modules.get("gevent.monkey"), "is_anything_patched", None)
    if is_anything_patched is not None and is_anything_patched():
        return True
    return bool(getattr(sys.modules.get("eventlet.patcher"), "already_patched", False))


def _start_thread(work: Callable[[], None], initializer: Callable[[], None] | None) -> bool:
    def run() -> None:
        if initializer is not None:
            initializer()
        work()

    try:
        threading.Thread(target=run, name="raftkv-resolver", daemon=True).start()
    except RuntimeError:  # the process is at its limit of threads, or exits
        return False
    return True


class _Lookups:
    """The lookups of one event loop, by host and port."""

    def __init__(self) -> None:
        self.pending: dict[tuple[str, int], asyncio.Task[Addresses]] = {}
        self.slow: dict[tuple[str, int], _SlowResult] = {}
        self.threads = _Threads()

    def start(self, host: str, port: int) -> asyncio.Task[Addresses]:
        def ended(task: asyncio.Task[Addresses]) -> None:
            del self.pending[host, port]
            if not task.cancelled() and task.exception() is not None:
                self.slow.pop((host, port), None)

        if (host, port) not in self.pending:
            self.pending[host, port] = asyncio.get_running_loop().create_task(self._run(host, port), name=f"look up {host}")
            self.pending[host, port].add_done_callback(ended)
        return self.pending[host, port]

    async def _run(self, host: str, port: int) -> Addresses:
        loop = asyncio.get_running_loop()
        began = loop.time()
        found = await _query(host, port)
        addresses = [(family, address) for family, _, _, _, address in found]
        now = loop.time()
        self.slow = {name: result for name, result in self.slow.items() if result.expires_at > now and name != (host, port)}
        if now - began >= SLOW_S:
            self.slow[host, port] = _SlowResult(addresses, now + MAX_AGE_S)
        return addresses


async def _query(host: str, port: int) -> Sequence[Any]:
    """Calls getaddrinfo. One lost packet also costs 5 s, so a second call races a slow one that has no stand-in."""
    loop = asyncio.get_running_loop()
    threads = _lookups().threads
    queries = [loop.create_task(threads.getaddrinfo(host, port))]
    try:
        done, _ = await asyncio.wait(queries, timeout=SLOW_S)
        if not done and not last_slow_result(host, port):
            queries.append(loop.create_task(threads.getaddrinfo(host, port)))
        done, _ = await asyncio.wait(queries, return_when=asyncio.FIRST_COMPLETED)
        successful = [query for query in done if query.exception() is None]
        return await (successful or queries)[0]
    finally:
        for query in queries:
            query.cancel()


_by_loop: WeakKeyDictionary[asyncio.AbstractEventLoop, _Lookups] = WeakKeyDictionary()


def _lookups() -> _Lookups:
    return _by_loop.setdefault(asyncio.get_running_loop(), _Lookups())


@contextmanager
def reserved_threads(initializer: Callable[[], None] | None = None) -> Iterator[None]:
    """Keeps threads for the lookups of the running loop, so that a member finds its peers when it can start no more threads.

    They start with the first lookup, because each takes 72 MiB of address space. From now on, each new lookup thread of this loop calls `initializer` first.
    """
    threads = _lookups().threads
    threads.initializer = initializer
    threads.wants_reserve = True
    try:
        yield
    finally:
        threads.release()


async def look_up(host: str, port: int) -> Addresses:
    """Returns at least one address. Cancelling the call does not cancel the lookup. Raises OSError, UnicodeError."""
    lookup = _lookups().start(host, port)
    await asyncio.wait([lookup], timeout=SLOW_S)
    if not lookup.done():
        if addresses := last_slow_result(host, port):
            return addresses
        await asyncio.wait([lookup])
    if lookup.cancelled():  # asyncio.run cancels all tasks, while holders may still clean up
        raise socket.gaierror(socket.EAI_AGAIN, "the DNS lookup was cancelled")
    return lookup.result()


def last_slow_result(host: str, port: int) -> Addresses:
    """The result of the name's last lookup, if that was slow and is recent; otherwise empty."""
    result = _lookups().slow.get((host, port))
    if result is None or result.expires_at <= asyncio.get_running_loop().time():
        return ()
    return result.addresses


def is_unresolved(host: str, port: int) -> bool:
    """Whether attempts to connect to this name are waiting for DNS."""
    return (host, port) in _lookups().pending and not last_slow_result(host, port)


def host_of(family: int, address: Any) -> str:
    """The host of a socket address. Only IPv6 addresses from `getaddrinfo` have a fourth field, the zone."""
    has_zone = family == socket.AF_INET6 and len(address) == 4 and address[3] and "%" not in address[0]
    return f"{address[0]}%{address[3]}" if has_zone else str(address[0])
