"""Pairs the end of a `with` block with its start. Python passes nothing from one to the other, and many blocks may share an object."""

import asyncio
import sys
from typing import NamedTuple

_DELEGATING = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context"})


class _Opener(NamedTuple):
    site: object
    owner: object


class OpenBlocks[Entry]:
    """What the open blocks of one object hold. Only `__enter__`, `__exit__` and their asyncio forms may call the methods."""

    def __init__(self) -> None:
        self._entries: dict[Entry, _Opener] = {}

    def __bool__(self) -> bool:
        return bool(self._entries)

    def enter(self, owner: object, entry: Entry) -> None:
        """Called at the start of a block, with its task or thread."""
        self._entries[entry] = _Opener(_block_site(), owner)

    def find(self, owner: object) -> Entry:
        """Returns the entry of the innermost block of this site. For methods that are called by hand, the owner decides."""
        return self._innermost(_block_site(), owner)

    def discard(self, entry: Entry) -> None:
        """Idempotent, so a thread can repeat it after an interruption."""
        self._entries.pop(entry, None)

    def leave(self, owner: object) -> Entry:
        """As `find`, and removes the entry."""
        entry = self._innermost(_block_site(), owner)
        del self._entries[entry]
        return entry

    def _innermost(self, site: object, owner: object) -> Entry:
        entries = self._entries.copy()

        def evidence(entry: Entry) -> tuple[bool, bool, bool]:
            opener = entries[entry]
            return opener.site is site, opener.owner == owner, isinstance(opener.owner, asyncio.Task) and opener.owner.done()

        return max(reversed(entries), key=evidence)


def _block_site() -> object:
    """The frame with the `with` statement, or the context manager that enters and leaves on its behalf.

    Unlike the task or thread, that is the same at both ends of a block.
    """
    frame = sys._getframe(2).f_back  # None if C code calls, such as atexit
    if frame is None or frame.f_code.co_name not in _DELEGATING:
        return frame
    manager = frame.f_locals.get("self")
    return getattr(manager, "_exit_callbacks", manager)  # which `ExitStack.pop_all` moves to the new stack
