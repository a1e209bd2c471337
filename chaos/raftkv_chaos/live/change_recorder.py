"""Records all changes of the run's keys, with a watch at each member that is resumed until the end.

This also gives a log for systems whose Raft log cannot be read, such as etcd. It has each revision once, in order, and is checked
as well: acknowledged writes must be in it, replaying it must give its rows, and all members must report the same.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby

from raftkv.pb import kv, rpc
from raftkv_chaos.live.access import Access, watch_stream

SILENCE_S = 0.5
RETRY_INTERVAL_S = 0.1

Changes = dict[int, list[kv.Event]]
"""Revision: events in their order."""


class ChangeRecorder:
    """Merges the changes that members report. Only events count, because progress notifications are under test."""

    def __init__(self, access: Access, now: Callable[[], float]) -> None:
        self.changes: Changes = {}
        self.revision = 1
        """The last revision that it has read."""
        self.arrivals: dict[int, float] = {}
        """The time at which each revision arrived."""
        self.compacted = 0
        """The highest compact revision with which a member rejected the watch."""
        self.difference = ""
        """The first point at which two watches have reported different changes."""
        self._following: dict[int, tuple[str, list[kv.Event]]] = {}
        """By revision: the first endpoint that reported the next one, and its events."""
        self._access = access
        self._now = now
        self._moved = asyncio.Event()

    async def follow(self, endpoint: str) -> None:
        """Reads from one member until it is cancelled."""
        key, end = self._access.keys()
        while True:
            stream = watch_stream(self._access, endpoint)
            try:
                if await stream.open():
                    position = self.revision
                    create = rpc.WatchCreateRequest(key=key.encode(), range_end=end.encode(), start_revision=position + 1)
                    await stream.send(rpc.WatchRequest(create_request=create))
                    async for response in stream.responses(SILENCE_S):
                        if response is not None:
                            position = self._add(endpoint, position, response)
                            if response.canceled:
                                break
            finally:
                await stream.close()
            await asyncio.sleep(RETRY_INTERVAL_S if self.compacted <= self.revision else SILENCE_S)

    def _add(self, endpoint: str, position: int, response: rpc.WatchResponse) -> int:
        """Returns the new position of the watch. All events of a revision are in one response."""
        for revision, group in groupby(response.events, lambda event: event.kv.mod_revision):
            if revision > position:
                events = list(group)
                first, known = self._following.setdefault(position, (endpoint, events))
                if events != known and not self.difference:
                    self.difference = f"{first} and {endpoint} report different changes after revision {position}"
                if (position := revision) > self.revision:
                    self.revision, self.changes[revision], self.arrivals[revision] = revision, events, self._now()
        self.compacted = max(self.compacted, response.compact_revision)
        self._moved.set()
        return position

    async def reach(self, revision: int, seconds: float) -> bool:
        """Waits for a revision. Returns whether it arrived in time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.revision < revision:
                    await self._moved.wait()
                    self._moved.clear()
        return self.revision >= revision


async def read_history(access: Access, endpoint: str, first: int, until: int, seconds: float) -> Changes:
    """Returns the changes that one member reports, from revision `first` until `until`, or what there is after `seconds`."""
    recorder = ChangeRecorder(access, asyncio.get_running_loop().time)
    recorder.revision = first - 1
    async with asyncio.TaskGroup() as tasks:
        following = tasks.create_task(recorder.follow(endpoint))
        await recorder.reach(until, seconds)
        following.cancel()
    return recorder.changes
