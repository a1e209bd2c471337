"""Adds up the pages of raftkv.v1.Space/Measure by directory, for the command line and the dashboard."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Final

from raftkv.errors import PermissionDeniedError
from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse, SpaceEntry
from raftkv.recipes.requests import ALL_KEYS, prefix_end

COUNTERS: Final = ("keys", "live_bytes", "old_versions", "old_bytes")
SLICE_ENTRIES: Final = 256
"""Entries between two turns of the event loop: a page may have ten thousand, and a member must not stall."""

ReadPage = Callable[[MeasureSpaceRequest], Awaitable[MeasureSpaceResponse]]


class SpaceUsage:
    """The `limit` largest entries (0: all), and the sum of the others."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.entries: list[SpaceEntry] = []
        self.others = SpaceEntry()
        self.other_entries = 0

    async def measure(self, read_page: ReadPage, prefix: bytes) -> None:
        """`prefix` is a directory, with or without its slash, or else the beginning of names."""
        if prefix and not prefix.endswith(b"/"):
            await self._add_range(read_page, prefix + b"/", prefix_end(prefix + b"/"))
        if not self.entries:
            await self._add_range(read_page, prefix or ALL_KEYS, prefix_end(prefix))
        else:
            with suppress(PermissionDeniedError):  # a user may have rights to the directory, but not to the key of its name
                await self._add_range(read_page, prefix, b"")
        self._trim()

    def total(self) -> SpaceEntry:
        """Returns the sum of the entries and the others."""
        total = SpaceEntry()
        for each in (*self.entries, self.others):
            _add_to(total, each)
        return total

    async def _add_range(self, read_page: ReadPage, key: bytes, range_end: bytes) -> None:
        async for entry in _entries(read_page, MeasureSpaceRequest(key=key, range_end=range_end)):
            self.entries.append(entry)
            if 0 < 4 * self._limit <= len(self.entries):
                self._trim()

    def _trim(self) -> None:
        """Sorts the entries, and moves those beyond the limit to `others`."""
        self.entries.sort(key=lambda entry: (-entry.live_bytes - entry.old_bytes, entry.name))
        while 0 < self._limit < len(self.entries):
            _add_to(self.others, self.entries.pop())
            self.other_entries += 1


async def _entries(read_page: ReadPage, request: MeasureSpaceRequest) -> AsyncIterator[SpaceEntry]:
    """Yields the entries of all pages, and joins those that span several."""
    last = SpaceEntry()
    while True:
        page = await read_page(request)
        for number, entry in enumerate(page.entries, start=1):
            if entry.name != last.name:
                if last.name:
                    yield last
                last = SpaceEntry(name=entry.name)  # a copy, because an entry keeps its whole page in memory
            _add_to(last, entry)
            if number % SLICE_ENTRIES == 0:
                await asyncio.sleep(0)
        if not page.cursor:
            break
        request.cursor = page.cursor
    if last.name:
        yield last


def _add_to(total: SpaceEntry, entry: SpaceEntry) -> None:
    total.keys += entry.keys
    total.live_bytes += entry.live_bytes
    total.old_versions += entry.old_versions
    total.old_bytes += entry.old_bytes


def counters(entry: SpaceEntry) -> dict[str, int]:
    """Returns the numbers of an entry by name."""
    return {name: getattr(entry, name) for name in COUNTERS}
