"""The event loop that the client creates for itself: for its thread, and to revoke leases at exit."""

import asyncio
import selectors
from contextlib import suppress
from functools import partial
from typing import Any

from raftkv.client import threads
from raftkv.recipes.log import ClientLogger

ClientLogger.defer = threads.hand_to_gevent


class OwnLoop(asyncio.SelectorEventLoop):
    """Uses nothing that gevent replaces by greenlets, and works while the interpreter exits."""

    def __init__(self) -> None:
        super().__init__(_unpatched_selector() if threads.may_be_patched() else None)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Logs errors of callbacks, except two harmless ones of grpcio.

        All event loops of a process share its one queue of completions. So this loop may be woken for a completion that another loop
        has taken (BlockingIOError), or take that of a cancelled call whose loop has closed since (RuntimeError).
        """
        of_grpcio = "PollerCompletionQueue._handle_events" in context.get("message", "")
        if not (of_grpcio and isinstance(context.get("exception"), BlockingIOError | RuntimeError)):
            super().default_exception_handler(context)

    async def getaddrinfo(self, host: Any, port: Any, *, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> Any:  # noqa: A002
        """Resolves a name in a thread of its own, or in this one if no thread can be started any more."""
        resolve = partial(threads.original("socket", "getaddrinfo"), host, port, family, type, proto, flags)
        outcomes: asyncio.Queue[Any] = asyncio.Queue(1)

        def work() -> None:
            try:
                outcome = resolve()
            except Exception as error:  # noqa: BLE001   # the caller gets it
                outcome = error
            with suppress(RuntimeError):  # the loop is closed
                self.call_soon_threadsafe(outcomes.put_nowait, outcome)

        try:
            threads.start(work, "raftkv-resolver")
        except RuntimeError:
            work()
        outcome = await outcomes.get()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def _unpatched_selector() -> selectors.BaseSelector:
    """Uses poll, because gevent removes epoll, and replaces the default selector and the `poll` of PollSelector."""

    class Selector(selectors.PollSelector):
        _selector_cls = threads.original("select", "poll")

    return Selector()
