"""Pairs the end of a `with` block with its start. Python passes nothing from one to the other, and many blocks may share an object."""

import asyncio
from typing import Generic, NamedTuple, TypeVar

from raftkv.recipes._compat import block_site

Entry = TypeVar("Entry")


class _Opener(NamedTuple):
    site: object
    owner: object


class OpenBlocks(Generic[Entry]):
    """What the open blocks of one object hold. Only `__enter__`, `__exit__` and their asyncio forms may call the methods."""

    def __init__(self) -> None:
        self._entries: dict[object, tuple[_Opener, Entry]] = {}

    def __bool__(self) -> bool:
        return bool(self._entries)

    def enter(self, owner: object, entry: Entry) -> None:
        """Called at the start of a block, with its task or thread."""
        self._entries[object()] = _Opener(block_site(), owner), entry

    def leave(self, owner: object) -> Entry:
        """Returns the entry of the innermost block of this site. For methods that are called by hand, the owner decides."""
        site, entries = block_site(), self._entries.copy()

        def evidence(key: object) -> tuple[bool, bool, bool]:
            opener, _ = entries[key]
            return opener.site is site, opener.owner == owner, isinstance(opener.owner, asyncio.Task) and opener.owner.done()

        _, entry = self._entries.pop(max(reversed(entries), key=evidence))
        return entry
