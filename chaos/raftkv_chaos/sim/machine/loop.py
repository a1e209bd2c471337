"""An asyncio event loop under virtual time: instead of waiting it advances its clock.

Hours pass in moments, and nothing depends on the machine's speed. The loop supports callbacks and tasks only: no threads or
signals, and sockets are simulated. If all tasks wait and no timer is set, it raises DeadlockError.
"""

import asyncio
import selectors
import socket
from collections import Counter, deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from heapq import heappop, heappush
from itertools import count
from typing import Any, Protocol

BUSY_TURNS, BUSY_S = 10_000, 0.001
"""So many turns of the loop within so little virtual time are a busy loop. Heavy load makes turns long, not many."""
SAMPLED_TURNS = 100
SKIPPED_S = 10.0
"""The clock jumps by this much after a busy loop, because the timers that end the run would never come due."""


class Connector(Protocol):
    """Simulated connections (raftkv_chaos.sim.machine.sockets)."""

    async def connect(self, make: Callable[[], asyncio.Protocol], name: str) -> tuple[Any, asyncio.Protocol]:
        """Like `loop.create_connection`."""
        ...

    def serve(self, accept: Callable[[], asyncio.Protocol]) -> Any:
        """Like `loop.create_server`."""
        ...


class DeadlockError(RuntimeError):
    """All tasks wait, and no timer is set."""


class _NoSelector(selectors.BaseSelector):
    """A selector without sockets. The loop registers its own wake-up pipe, which never becomes readable."""

    def __init__(self) -> None:
        self.elapsed = 0.0
        self._keys: dict[Any, selectors.SelectorKey] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        descriptor = fileobj if isinstance(fileobj, int) else fileobj.fileno()
        key = self._keys[fileobj] = selectors.SelectorKey(fileobj, descriptor, events, data)
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._keys.pop(fileobj)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:  # noqa: ARG002 (there are none)
        return []

    def get_map(self) -> dict[Any, selectors.SelectorKey]:
        return self._keys


class Timer(float):
    """A callback, like asyncio.TimerHandle. It is the time at which it is due, so the heap compares timers without Python code."""

    __slots__ = ("args", "callback", "context")

    callback: Callable[..., object] | None
    args: tuple[Any, ...]
    context: Context

    def __bool__(self) -> bool:
        return True

    def when(self) -> float:
        return float(self)

    def cancel(self) -> None:
        self.callback, self.args = None, ()

    def cancelled(self) -> bool:
        return self.callback is None


class NumberedTask(asyncio.Task[Any]):
    """Its hash is its number in the run instead of its address, so sets of tasks, as in asyncio.TaskGroup, have a fixed order."""

    def __init__(self, number: int, coro: Any, **options: Any) -> None:
        self.number = number
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self.number


class VirtualLoop(asyncio.SelectorEventLoop):
    """The event loop. `time()` starts at 0."""

    connector: Connector
    """Must be set before a node opens connections."""
    on_busy_loop: Callable[[str], None] | None = None
    """Called with the names of the tasks and callbacks that keep the clock from advancing."""
    _stopping: bool

    def __init__(self) -> None:
        self._virtual = _NoSelector()
        self._due: deque[Timer] = deque()
        self._timers: list[Timer] = []
        self._task_numbers = count()
        super().__init__(self._virtual)

    def time(self) -> float:
        return self._virtual.elapsed

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return NumberedTask(next(self._task_numbers), coro, loop=self, **options)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # untyped arguments
        timer = Timer()
        timer.callback, timer.args, timer.context = callback, args, copy_context() if context is None else context
        self._due.append(timer)
        return timer

    call_soon_threadsafe = call_soon  # type: ignore[assignment] # as above

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # as above
        timer = Timer(when)
        timer.callback, timer.args, timer.context = callback, args, copy_context() if context is None else context
        heappush(self._timers, timer)
        return timer

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:  # type: ignore[override] # as above
        return self.call_at(self._virtual.elapsed + delay, callback, *args, context=context)

    async def getaddrinfo(self, host: Any, port: Any, **_options: Any) -> Any:
        """The name of a simulated machine is also its address."""
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    async def create_connection(  # type: ignore[override] # the part of it that nodes use
        self, make: Callable[[], asyncio.Protocol], host: str, _port: int, **_options: Any
    ) -> tuple[Any, asyncio.Protocol]:
        return await self.connector.connect(make, host)

    async def create_server(  # type: ignore[override] # as above
        self, accept: Callable[[], asyncio.Protocol], _host: str, _port: int, **_options: Any
    ) -> Any:
        return self.connector.serve(accept)

    def _run_once(self) -> None:
        began = self.time()
        self._run_turns(BUSY_TURNS)
        if self.on_busy_loop is not None and not self._stopping and self.time() - began < BUSY_S:
            names: Counter[str] = Counter()
            for _ in range(SAMPLED_TURNS):
                names.update(_name(each.callback, each.args) for each in self._due or self._timers[:1] if each.callback)
                self._run_turns(1)
            self.on_busy_loop(", ".join(name for name, _ in names.most_common(3)))
            self._virtual.elapsed += SKIPPED_S

    def _run_turns(self, turns: int) -> None:  # noqa: C901 (the innermost loop of the simulator)
        """Runs iterations like the base class, without the handling of sockets and of debugging."""
        due, timers, virtual = self._due, self._timers, self._virtual
        for _ in range(turns):
            if not due:
                while timers and timers[0].callback is None:
                    heappop(timers)
                if timers:
                    virtual.elapsed = max(virtual.elapsed, timers[0].real)
                elif not self._stopping:
                    raise DeadlockError("all tasks wait, and no timer is set")
            while timers and timers[0] <= virtual.elapsed:
                due.append(heappop(timers))
            for _ in range(len(due)):
                timer = due.popleft()
                try:
                    if timer.callback is not None:
                        timer.context.run(timer.callback, *timer.args)
                except SystemExit, KeyboardInterrupt:
                    raise
                except BaseException as error:  # noqa: BLE001 (as asyncio does)
                    self.call_exception_handler({"message": f"Exception in callback {timer.callback}", "exception": error})
            if self._stopping:
                return


def _name(callback: object, args: tuple[Any, ...]) -> str:
    """Names a callback, or the task that it continues."""
    owner = getattr(callback, "__self__", None)
    if args and isinstance(args[0], Timer):  # a client's process passes its callbacks on
        return f"{_name(args[0].callback, args[0].args)} of {getattr(owner, 'name', owner)}"
    named: Any = owner.get_coro() if isinstance(owner, asyncio.Task) else callback
    names = [getattr(named, "__qualname__", type(named).__name__)]
    while (named := getattr(named, "cr_await", None)) is not None and hasattr(named, "__qualname__"):
        names.append(named.__qualname__)
    return " > ".join(names)


class LoopClock:
    """raftkv's Clock, based on an event loop's time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.now = loop.time


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine under virtual time and returns its result."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main)
