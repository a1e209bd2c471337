"""Makes the methods of the blocking classes from those of the asyncio classes, with the same names, arguments, types and
documentation.

    class BlockingLease(BlockingTwin[HeldLease]):
        open = blocking(HeldLease.open)          runs the coroutine on the client's thread, and waits for it
        check = direct(HeldLease.check)          calls the function on the calling thread

    class BlockingClient(BlockingTwin[Client]):
        watch = wrapping(Client.watch, BlockingWatch)    returns the blocking version of the result
"""

from abc import ABCMeta, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import update_wrapper
from inspect import signature
from types import TracebackType
from typing import Any, Concatenate, Self

from raftkv.client import forked
from raftkv.client.loop_thread import close_on_loop, run_on_loop, start_on_loop
from raftkv.errors import InheritedError


class BlockingTwin[Inner]:
    """The blocking version of an asyncio object: wraps it, and runs its coroutines on the client's thread."""

    _closing = False
    """Whether a `closing` method has reached the client's thread. `__exit__` resets it."""

    def __init__(self, inner: Inner) -> None:
        self._inner = inner

    def __repr__(self) -> str:
        """`<BlockingLock 'x' ttl=10s>` for `<Lock 'x' ttl=10s>`."""
        return repr(self._inner).replace("<", "<Blocking", 1)

    def _run[R](self, work: Coroutine[Any, Any, R]) -> R:
        return run_on_loop(work)

    def _on_closing(self) -> None:
        """Called on the calling thread when a `shielded` or `closing` method is queued."""

    def _ensure_closing(self, close: Callable[[Any], Coroutine[Any, Any, None] | None]) -> None:
        """Closes the inner object after an interrupted `__exit__`, but not twice, which could cancel its clean-up."""

        async def work() -> None:
            closed = None if self._closing else close(self._inner)
            if closed is not None:
                await closed

        start_on_loop(work)


class BlockingBlock[Inner](BlockingTwin[Inner], metaclass=ABCMeta):
    """Opens at the start of a `with` block, and closes at its end."""

    @abstractmethod
    def open(self) -> None:
        """Called at the start of the block."""

    @abstractmethod
    def close(self) -> None:
        """Called at the end of the block."""

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._closing = False
        try:
            self.close()
        except BaseException:
            self._ensure_closing(lambda inner: inner.close())
            raise


def blocking[**P, R](method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]) -> Callable[Concatenate[Any, P], R]:
    """The method that runs the coroutine function `method` of the inner object and returns its result."""

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> R:
        result: R = twin._run(_bound(method, twin)(*args, **options))
        return result

    return documented(call, method)


def shielded[**P, R](method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]) -> Callable[Concatenate[Any, P], R]:
    """As `blocking`, for methods that end a hold: they continue in the background if the caller is interrupted."""

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> R:
        result: R = run_on_loop(_bound(method, twin)(*args, **options), shield=twin._on_closing)
        return result

    return documented(call, method)


def closing[**P](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, None] | None],
) -> Callable[Concatenate[Any, P], None]:
    """As `blocking` or `on_loop`, for methods that close or release the inner object. A destructor may call them at any time."""

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> None:
        async def work() -> None:
            twin._closing = True
            closed = _bound(method, twin)(*args, **options)
            if closed is not None:
                await closed

        close_on_loop(work(), twin._on_closing)

    return documented(call, method)


def on_loop[**P, R](method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """The method that calls the plain function `method` of the inner object on the client's thread, because it is not
    thread-safe.
    """

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> R:
        async def work() -> R:
            made: R = _bound(method, twin)(*args, **options)
            return made

        result: R = twin._run(work())
        return result

    return documented(call, method)


def direct[**P, R](method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """The method that calls the thread-safe function `method` of the inner object on the calling thread."""

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> R:
        result: R = _bound(method, twin)(*args, **options)
        return result

    return documented(call, method)


def wrapping[**P, Made, Wrapped](
    method: Callable[Concatenate[Any, P], Made], wrap: Callable[[Made], Wrapped]
) -> Callable[Concatenate[Any, P], Wrapped]:
    """The method that returns `wrap` of what `method` of the inner object returns."""

    def call(twin: Any, /, *args: P.args, **options: P.kwargs) -> Wrapped:
        return wrap(_bound(method, twin)(*args, **options))

    made = wrap if isinstance(wrap, type) else wrap.__annotations__["return"]
    wrapped = documented(call, method)
    wrapped.__signature__ = signature(method).replace(return_annotation=made)  # type: ignore[attr-defined]  # for `help`
    return wrapped


def _bound(method: Callable[..., object], twin: Any) -> Any:
    """The method of the inner object, which a subclass may have overridden."""
    return getattr(twin._inner, method.__name__)


def documented[**P, R](call: Callable[P, R], method: Callable[..., object]) -> Callable[P, R]:
    """`call` with the name, arguments and documentation of `method`, without `async` and `await`."""
    update_wrapper(call, method, updated=())  # its attributes may mark it as a coroutine function
    call.__doc__ = (method.__doc__ or "").replace("async ", "").replace("await ", "")
    return call


def blocking_iterator[T](source: AsyncIterator[T]) -> Iterator[T]:
    """Iterates over `source` and waits for each element. Closes it when the iteration ends, even before the last element."""
    generation = forked.generation()
    forked.keep_in_child(source)
    try:
        while generation == forked.generation():
            try:
                element = run_on_loop(_next(source))
            except StopAsyncIteration:
                return
            yield element
        raise InheritedError("the iterator")
    finally:
        if generation == forked.generation():
            run_on_loop(_close(source))


async def _next[T](source: AsyncIterator[T]) -> T:
    return await anext(source)


async def _close(source: AsyncIterator[object]) -> None:
    close = getattr(source, "aclose", None)  # only generators have it
    if close is not None:
        await close()
