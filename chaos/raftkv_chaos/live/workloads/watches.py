"""Watches of various ranges from various revisions, on streams that are cancelled and opened again.

Responses are recorded as they arrive. The watches that are open at the end wait for the last revision.
"""

import asyncio
from dataclasses import dataclass
from random import Random
from typing import Any

from raftkv.pb import kv, rpc
from raftkv_chaos.live.access import watch_stream
from raftkv_chaos.live.recording_client import row
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = "watch"
WORKERS = 5
STARTS = ("", "r/", "a/", "lock", "lease/", None)
"""Prefixes of the watched keys. None: the single key of the first register."""
FILTERS = {"noput": rpc.WatchCreateRequest.NOPUT, "nodelete": rpc.WatchCreateRequest.NODELETE}
MAX_WATCHES_PER_STREAM = 3
SILENCE_S = 0.4
"""A stream without a response for this time counts as silent."""
MAX_SILENCES = 5
"""The number of silent intervals at the end after which a stream is complete, because a watch from a future revision gets no
events.
"""


@dataclass(slots=True)
class WatchProgress:
    """Shared by the workers: the newest revision that any of them has seen, and the last one of the run once it is known."""

    newest: int = 1
    final: int | None = None


class Watches:
    """All watchers of a run."""

    def __init__(self) -> None:
        self.progress = WatchProgress()

    async def __call__(self, context: WorkloadContext, number: int) -> None:
        rng = context.new_rng()
        generation = 0
        while True:
            endpoint = context.endpoint(number + generation)
            watcher = WatchStream(context, f"watch{number}.{generation}", endpoint, rng, self.progress)
            if await watcher.run():
                return
            generation += 1
            await asyncio.sleep(0.05 + 0.2 * rng.random())


class WatchStream:
    """A stream with its watches."""

    def __init__(self, context: WorkloadContext, name: str, endpoint: str, rng: Random, progress: WatchProgress) -> None:
        self._context = context
        self._name = name
        self._rng = rng
        self._progress = progress
        self._stream = watch_stream(context.access, endpoint)
        self._requested: dict[int, tuple[str, int]] = {}
        """Watch id: (name, start revision)."""
        self._reached: dict[int, int] = {}
        self._ends_at = context.recorder.now() + rng.choice((1.0, 3.0, 10.0, 30.0))

    async def run(self) -> bool:
        """Reads until the stream breaks, its time is over, or the last revision arrives. Returns True in the last case."""
        try:
            return await self._stream.open() and await self._create() and await self._read()
        finally:
            for watch_id in list(self._reached):
                self._note("cancelled", watch_id=watch_id)
            await self._stream.close()

    async def _create(self) -> bool:
        for watch_id in range(1, self._rng.randint(1, MAX_WATCHES_PER_STREAM) + 1):
            access, keys = self._context.access, self._rng.choice(STARTS)
            key, end = (f"{access.prefix}r/0/0", "") if keys is None else access.keys(keys)
            start, previous = self._start(), self._rng.random() < 0.5
            filters = self._rng.choice(([], [], [], ["noput"], ["nodelete"]))
            name = f"{self._name}/{watch_id}"
            self._requested[watch_id] = (name, start)
            request = {"key": key, "range_end": end, "start_revision": start, "prev_kv": previous, "filters": filters}
            self._note("create", watch=name, fragment=False, **request)
            create = rpc.WatchCreateRequest(
                key=key.encode(),
                range_end=end.encode(),
                start_revision=start,
                prev_kv=previous,
                filters=[FILTERS[each] for each in filters],
                watch_id=watch_id,
                progress_notify=self._rng.random() < 0.7 or not self._context.manual_progress,
            )
            if not await self._stream.send(rpc.WatchRequest(create_request=create)):
                return False
        return True

    def _start(self) -> int:
        """Returns a start revision: none, the next one, an old one, or a future one."""
        newest = self._progress.newest
        choice = self._rng.randrange(5)
        if choice == 0:
            return 0
        return max(1, newest + (1, 1, -self._rng.randrange(100), self._rng.randrange(50))[choice - 1])

    async def _read(self) -> bool:
        silences = 0
        async for response in self._stream.responses(SILENCE_S):
            if response is not None:
                self._on_response(response)
            final = self._progress.final
            silences = silences + 1 if final is not None and response is None else 0
            if final is not None and (silences >= MAX_SILENCES or all(reached >= final for reached in self._reached.values())):
                self._reached.clear()
                return True
            if final is None and self._context.recorder.now() > self._ends_at:
                return False
            if not await self._request_progress(silent=response is None):
                return False
        return False

    async def _request_progress(self, *, silent: bool) -> bool:
        """Sometimes requests progress. Returns whether the stream is still open."""
        if not self._context.manual_progress or not (silent or self._rng.random() < 0.02):
            return True
        return await self._stream.send(rpc.WatchRequest(progress_request=rpc.WatchProgressRequest()))

    def _on_response(self, response: rpc.WatchResponse) -> None:
        revision, watch_id = response.header.revision, response.watch_id
        if response.created and response.canceled:
            self._ends_at = 0.0  # rejected, for example because the token has expired
        elif response.created:
            name, start = self._requested.get(watch_id, ("?", 0))
            self._reached[watch_id] = max(0, start - 1)  # a watch from a future revision gets nothing before it
            self._note("created", watch=name, watch_id=watch_id, revision=revision)
        elif response.canceled:
            self._reached.pop(watch_id, None)
            # etcd omits the revision if it rejects a compacted start.
            self._note("cancelled", watch_id=watch_id, revision=revision or None, compact_revision=response.compact_revision)
        elif response.events:
            events = [_event(each) for each in response.events]
            self._advance(watch_id, response.events[-1].kv.mod_revision)
            self._note("events", watch_id=watch_id, revision=revision, fragment=response.fragment, events=events)
        else:
            for each in [watch_id] if watch_id >= 0 else list(self._reached):
                self._advance(each, revision)
                self._note("progress", watch_id=each, revision=revision)

    def _advance(self, watch_id: int, revision: int) -> None:
        self._reached[watch_id] = max(revision, self._reached.get(watch_id, 0))
        self._progress.newest = max(self._progress.newest, revision)

    def _note(self, kind: str, **fields: Any) -> None:
        self._context.recorder.note(HISTORY, "receive", self._name, "watch", {"kind": kind, **fields})


def _event(event: kv.Event) -> list[Any]:
    kind = "put" if event.type == kv.Event.PUT else "delete"
    previous = row(event.prev_kv) if event.HasField("prev_kv") else None
    return [kind, *row(event.kv), previous]
