"""Records all changes of the store, with a watch from the first revision that is resumed until the end.

This also gives a log for systems whose Raft log cannot be read, such as etcd. It has each revision once, in order, and is checked
as well: acknowledged writes must be in it, replaying it must give its rows, and all nodes must report the same at the end.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress

from raftkv.pb import kv, rpc
from raftkv_chaos.live import ballast
from raftkv_chaos.live.streams import watch_stream

SILENCE_S = 0.5
MAX_SILENCES = 3
"""The number of silent intervals after which a stream is given up."""
RETRY_INTERVAL_S = 0.05

Changes = dict[int, list[kv.Event]]
"""Revision: events in their order."""


async def read_changes(endpoint: str, first: int, until: int, changes: Changes, seen: "ReadPosition | None" = None) -> None:
    """Reads the changes of all keys but the ballast from one node, from revision `first` until `until` or until the node is silent."""
    stream = watch_stream(endpoint)
    position = seen or ReadPosition()
    position.revision = max(position.revision, first - 1)
    create = rpc.WatchCreateRequest(key=ballast.END, range_end=b"\0", start_revision=first)
    try:
        if not await stream.open() or not await stream.send(rpc.WatchRequest(create_request=create)):
            return
        silences = 0
        async for response in stream.responses(SILENCE_S):
            silences = 0 if response is not None else silences + 1
            if response is not None:
                position.add(response, changes)
            if position.revision >= until or silences >= MAX_SILENCES or (response is not None and response.canceled):
                return
    finally:
        await stream.close()


async def read_history(endpoint: str, first: int, until: int, seconds: float) -> Changes:
    """Returns the changes that one node reports, from revision `first` until `until`, or what there is after `seconds`.

    On a busy machine a node may be silent for a while, so it is asked again.
    """
    changes: Changes = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while max(changes, default=0) < until:
                await read_changes(endpoint, first, until, changes)
                await asyncio.sleep(RETRY_INTERVAL_S)
    return changes


class ReadPosition:
    """The position of a reader. Only events count, because progress notifications are under test.

    `arrivals` has the time at which each revision arrived.
    """

    def __init__(self, now: Callable[[], float] | None = None) -> None:
        self.revision = 0
        self.arrivals: dict[int, float] = {}
        self.moved = asyncio.Event()
        self._now = now

    def add(self, response: rpc.WatchResponse, changes: Changes) -> None:
        """Adds the events of a response. All events of a revision are in one response."""
        new: Changes = defaultdict(list)
        for event in response.events:
            if event.kv.mod_revision > self.revision:
                new[event.kv.mod_revision].append(event)
        changes.update(new)
        if new:
            self.revision = max(new)
            self.moved.set()
        if self._now is not None:
            self.arrivals.update(dict.fromkeys(new, self._now()))


class ChangeRecorder:
    """Follows the store during a run, and changes to the next node when a stream ends."""

    def __init__(self, endpoints: Sequence[str], now: Callable[[], float]) -> None:
        self.changes: Changes = {}
        self.position = ReadPosition(now)
        self._endpoints = list(endpoints)

    @property
    def revision(self) -> int:
        """The last revision that it has read."""
        return self.position.revision

    async def follow(self) -> None:
        """Reads until it is cancelled."""
        index = 0
        while True:
            await read_changes(self._endpoints[index], self.revision + 1, 1 << 62, self.changes, self.position)
            index = (index + 1) % len(self._endpoints)
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def reach(self, revision: int, seconds: float) -> bool:
        """Waits for a revision. Returns whether it arrived in time."""
        try:
            async with asyncio.timeout(seconds):
                while self.revision < revision:
                    await self.position.moved.wait()
                    self.position.moved.clear()
        except TimeoutError:
            return False
        return True
