"""Pairs the end of a `with` block with its start. Python passes nothing from one to the other, and many blocks may share an object."""

import asyncio
import sys
from typing import Generic, NamedTuple, TypeVar

Entry = TypeVar("Entry")
_DELEGATING = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context"})


class _Opener(NamedTuple):
    site: object
    owner: object


def _site() -> object:
    """The frame with the `with` statement, or the ExitStack or other context manager that enters and leaves on its behalf.

    Unlike the task or thread, that is the same at both ends of a block.
    """
    frame = sys._getframe(2).f_back  # noqa: SLF001   # None: called by C code, such as atexit
    if frame is None or frame.f_code.co_name not in _DELEGATING:
        return frame
    manager = frame.f_locals.get("self")
    return getattr(manager, "_exit_callbacks", manager)  # which `ExitStack.pop_all` moves to the new stack


class OpenBlocks(Generic[Entry]):
    """What the open blocks of one object hold. Only `__enter__`, `__exit__` and their asyncio forms may call the methods."""

    def __init__(self) -> None:
        self._entries: dict[object, tuple[_Opener, Entry]] = {}

    def __bool__(self) -> bool:
        return bool(self._entries)

    def enter(self, owner: object, entry: Entry) -> None:
        """Called at the start of a block, with its task or thread."""
        self._entries[object()] = _Opener(_site(), owner), entry

    def leave(self, owner: object) -> Entry:
        """Returns the entry of the innermost block of this site. For methods that are called by hand, the owner decides."""
        site, entries = _site(), self._entries.copy()

        def evidence(key: object) -> tuple[bool, bool, bool]:
            opener, _ = entries[key]
            return opener.site is site, opener.owner == owner, isinstance(opener.owner, asyncio.Task) and opener.owner.done()

        _, entry = self._entries.pop(max(reversed(entries), key=evidence))
        return entry
