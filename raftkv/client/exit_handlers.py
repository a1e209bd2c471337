"""Revokes the leases of this process when it exits.

    the event loop closes (asyncio.run returns, or Ctrl-C ends it)   the client, on that loop
    the interpreter exits                                            atexit; in a child of multiprocessing, a finalizer
    SIGTERM or SIGHUP, unless the program handles them               a signal handler, after which the signal ends the process

On each of these paths the holders count as lost first, because other threads run until the process has ended, and the next holder
starts as soon as the lease is revoked. `REVOKED_AT_EXIT` has that effect at the end of the process, and `Client._end_with_loop` at that of a loop.

A lease that is not revoked keeps its keys until its TTL has passed, and other clients wait for that long. This happens only if no
code can run: after SIGKILL, os._exit or a crash.
"""

import asyncio
import atexit
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from types import FrameType
from typing import Any, NoReturn

from raftkv.client import forked, threads
from raftkv.client.event_loop import OwnLoop
from raftkv.recipes.session import REVOKED_AT_EXIT
from raftkv.recipes.signal import PROCESS_ENDS

REVOKE_TIMEOUT_S = 2.0
"""The maximum delay of the exit while the leases are revoked."""
EXIT_SIGNALS = tuple(getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name))
"""Windows has no SIGHUP."""

Revoke = Callable[[Sequence[int]], Coroutine[Any, Any, None]]
"""A client's function that revokes leases on the running event loop, over new connections. Raises no RaftKVError."""


def end_by_signal(number: int) -> NoReturn:
    """Ends the process by a signal whose default action does that. Only the main thread may call this.

    The kernel drops such a signal for process 1 of a container (pid_namespaces(7)). That process exits with the status that a shell
    reports for the signal.
    """
    try:
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
    finally:
        os._exit(128 + number)


class _LeasesToRevoke:
    """The leases, each with the function of its client that revokes it. Any thread may call the methods."""

    def __init__(self) -> None:
        self._held: set[tuple[Revoke, int]] = set()
        self._inherited: list[object] = []
        """The leases of the parent process, kept so that their clients are not finalized here."""
        self.signals_due = False
        """Whether there are leases and the signals are not handled yet."""
        self.signalled = False
        """Whether a signal is about to end the process."""
        self._handles_signals = False
        self._has_finalizer = False

    def add(self, client: Revoke, lease: int) -> None:
        """Registers a lease to be revoked when the process exits."""
        self._held.add((client, lease))
        if not self._has_finalizer and "multiprocessing.util" in sys.modules:
            self._has_finalizer = True
            self._finalize_child()
        self.signals_due = not self._handles_signals
        self.handle_signals()

    def remove(self, client: Revoke, lease: int) -> None:
        """Reverses `add`: the lease was revoked or lost."""
        self._held.discard((client, lease))

    def of_client(self, client: Revoke) -> list[int]:
        """The registered leases of one client."""
        return sorted(lease for each, lease in list(self._held) if each == client)

    def revoke_all(self) -> None:
        """Revokes all leases at exit. Returns when that is done, or after REVOKE_TIMEOUT_S."""
        clients = {client: self.of_client(client) for client, _ in list(self._held)}
        if clients:
            PROCESS_ENDS.set()
            REVOKED_AT_EXIT.update(*clients.values())
            with asyncio.Runner(loop_factory=OwnLoop) as runner:
                runner.run(self._revoke(clients))

    async def _revoke(self, clients: dict[Revoke, list[int]]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(REVOKE_TIMEOUT_S), asyncio.TaskGroup() as tasks:
                for client, leases in clients.items():
                    tasks.create_task(client(leases))

    def _finalize_child(self) -> None:
        """Registers a finalizer, because a child of multiprocessing exits with os._exit."""
        from multiprocessing import parent_process  # noqa: PLC0415   # slow to load, and already loaded where this is called
        from multiprocessing.util import Finalize  # noqa: PLC0415   # as above

        if parent_process() is not None:
            Finalize(None, self.revoke_all, exitpriority=0)

    # --- signals

    def handle_signals(self) -> None:
        """Installs the signal handlers, if this is the main thread, which Python requires. Code that may wait for a lock calls
        this first.
        """
        if self._handles_signals or threading.current_thread() is not threading.main_thread():
            return
        self.signals_due, self._handles_signals = False, True
        for number in EXIT_SIGNALS:
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, self._end_by)

    def _end_by(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002   # the signature of signal handlers
        """Revokes the leases, then ends the process as the signal would have. A second signal ends it at once."""
        try:
            self.signalled = True
            signal.signal(number, lambda *_: end_by_signal(number))
            # In a thread, because the main thread may have a running event loop.
            threads.start(self.revoke_all, "raftkv-exit").wait(REVOKE_TIMEOUT_S + 1)
        finally:  # also after the exception of another handler, such as KeyboardInterrupt, which the program might catch
            end_by_signal(number)

    def reset_in_child(self) -> None:
        """In a forked child: forgets the leases, which belong to the parent."""
        PROCESS_ENDS.clear()
        self.signalled = False
        self._inherited.append(self._held)
        self._held = set()
        self._has_finalizer = False
        if self._handles_signals:
            self._handles_signals = False
            for number in EXIT_SIGNALS:
                if signal.getsignal(number) == self._end_by:
                    signal.signal(number, signal.SIG_DFL)


HELD_LEASES = _LeasesToRevoke()
forked.register_at_fork(after_in_child=HELD_LEASES.reset_in_child)
atexit.register(HELD_LEASES.revoke_all)
