"""Makes the client safe to fork: the parent keeps its connections, and the child opens new ones.

A forked child (data loaders fork) has copies of the parent's sockets, and its selector is the parent's own epoll object. So the
child must not use these connections or unregister them from the selector, nor may destructors do so. It closes its copies of the
descriptors, which stay open in the parent, and keeps the objects unchanged until it exits.

Code whose state must not cross a fork stores `generation()`, and compares it later.

A thread that imports a module holds the module's lock. A child that is forked meanwhile has the lock but not the thread, so
its own import of the module hangs, or finds the module half initialized. Therefore the client uses `load` for modules that it
imports on first use: it holds `IMPORT_LOCK`, which a fork waits for.
"""

import concurrent.futures.thread  # noqa: F401   # see IMPORT_LOCK
import os
from _thread import RLock
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakSet

from raftkv.client import threads

if TYPE_CHECKING:  # this module is part of every import of the package, which must be fast
    from asyncio import AbstractEventLoop
    from socket import socket


class OpenConnection(Protocol):
    """A connection that a forked child must not use."""

    @property
    def loop(self) -> "AbstractEventLoop":
        """The event loop of the connection."""
        ...

    @property
    def raw_socket(self) -> "socket":
        """The socket itself, not a wrapper: the child detaches it."""
        ...

    async def close(self) -> None:
        """Closes the connection gracefully, on its event loop."""
        ...


class _ForkState:
    """The open connections of this process, and the inherited ones."""

    def __init__(self) -> None:
        self.generation = 0
        self.open: WeakSet[OpenConnection] = WeakSet()
        self.blocking_sockets: WeakSet[socket] = WeakSet()
        """Sockets of connections without an event loop."""
        self.inherited: list[OpenConnection] = []
        self.kept: WeakSet[object] = WeakSet()
        self.kept_for_ever: list[object] = []

    def reset_in_child(self) -> None:
        """Called in the child before any other code."""
        self.generation += 1
        self.inherited.extend(self.open)
        self.open = WeakSet()
        self.kept_for_ever.extend(self.kept)
        self.kept = WeakSet()
        for inherited in [*(connection.raw_socket for connection in self.inherited), *self.blocking_sockets]:
            descriptor = inherited.detach()  # so that no destructor closes the descriptor number, which may be reused
            if descriptor >= 0:
                os.close(descriptor)
        self.blocking_sockets = WeakSet()


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """As `os.register_at_fork`. Does nothing on systems without fork, such as Windows."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)


_STATE = _ForkState()
register_at_fork(after_in_child=threads.reset_in_child)
register_at_fork(after_in_child=_STATE.reset_in_child)

IMPORTER = "raftkv-import"
"""The name of the threads that import modules."""
IMPORT_LOCK = RLock()
"""Held while a module is imported on first use.

Such a module must not register a `before` hook for forks. If a fork is already waiting for the lock, Python does not run the new
`before` hook, but it does run the `after` hooks, which would release a lock that was never acquired. In the standard library
`logging` and `concurrent.futures.thread` have such hooks, so they are imported above.
"""
register_at_fork(before=IMPORT_LOCK.acquire, after_in_parent=IMPORT_LOCK.release, after_in_child=IMPORT_LOCK.release)


def load(module: str) -> Any:
    """Imports a module on first use, and returns it.

    The import has a thread of its own: a signal handler or destructor that interrupts the caller and needs the same module waits
    for the rest of the import. In the caller's thread it would find the module half initialized.
    """
    if threads.own_name() == IMPORTER:  # a module that imports another one
        return import_module(module)
    if module not in _loaded:
        try:
            threads.start(lambda: _import(module), IMPORTER).wait()
        except RuntimeError:  # the interpreter exits
            _import(module)
    return _loaded.get(module) or import_module(module)  # which raises the error of the import


def deferred(module: str, name: str) -> Callable[..., Any]:
    """Takes the place of a class whose module is imported when the first instance is created."""

    def create(*args: object, **options: object) -> Any:
        return getattr(load(module), name)(*args, **options)

    create.__annotations__["return"] = name
    return create


def _import(module: str) -> None:
    with IMPORT_LOCK, suppress(Exception):
        _loaded[module] = import_module(module)


_loaded: dict[str, Any] = {}


def generation() -> int:
    """The number of forks between this process and the one that loaded this module."""
    return _STATE.generation


async def close_all(loop: "AbstractEventLoop") -> None:
    """Closes all connections of an event loop, also those whose client was not closed."""
    for connection in [one for one in _STATE.open if one.loop is loop]:
        await connection.close()


def register(connection: OpenConnection) -> None:
    """Registers a connection that a forked child must not use. The reference is weak."""
    _STATE.open.add(connection)


def register_blocking(blocking: "socket") -> None:
    """Registers the socket of a connection without an event loop. The reference is weak."""
    _STATE.blocking_sockets.add(blocking)


def keep_in_child(thing: object) -> None:
    """Keeps an object, such as a pending task, alive in a forked child, where its destructor must not run.

    In this process the reference is weak.
    """
    _STATE.kept.add(thing)
