"""Clients that watch from the current, a past or a future revision. WatchClient records each response of a node, requests progress,
and sometimes does not read.

prev_kv   an event has the previous value that its watch has requested, unless the node has compacted it by then
stalled   when the cluster has recovered, each open watch gets all its events
"""

import asyncio
from contextlib import suppress
from typing import Any

from raftkv.errors import RaftKVError
from raftkv.pb import kv, rpc
from raftkv_chaos.sim.checks.translation import Fields, to_bytes, to_row, to_text
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.clients.keys import PREFIX, PREFIX_END
from raftkv_chaos.sim.clients.neighbours import RUN_LENGTH, draw_range
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.calls import SimStream
from raftkv_chaos.sim.machine.node import NodeInstance

WATCH = "/etcdserverpb.Watch/Watch"
MEAN_STREAM_S = 6.0
"""The average time for which a client keeps a working stream."""
STREAM_FACTORS = (0.05, 0.2, 1.0, 100.0)
"""Short streams catch up often. A watch that stalls shows only on a stream that is still open at the end."""


class WatchClient(SimClient):
    """Opens one stream after the other, with a few watches on each."""

    kind = "watch"
    streams = 0

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.seen = 0
        """The last revision that a watch on the whole prefix has reached."""
        self._names: dict[int, str] = {}
        """The name of each watch in the history, by watch id."""
        self._uncreated: list[str] = []
        """The names of the requested watches that the node has not confirmed."""
        self._with_previous: set[str] = set()
        """The names of the watches that request previous values."""
        self._instance: NodeInstance
        self._stream: SimStream
        self._stall_share = 0.0
        """Of the responses after which it stops reading for a while."""

    async def run(self) -> None:
        while self.busy:
            await asyncio.sleep(self.rng.expovariate(1 / self.traffic.think_s))
            instance = self.target().instance
            if instance is None or instance.replica.is_learner:
                self.switch_node()
                continue
            await self._watch(instance)

    async def _watch(self, instance: NodeInstance) -> None:
        self._instance = instance
        self.streams += 1
        self._name = f"stream {self.number}.{self.streams}"
        self._stall_share = self.rng.choice((0.0, 0.0, 0.3))
        stream = self._stream = SimStream(self.caller, instance, WATCH, self._on_response)
        whole_share = self.rng.choice((0.0, 0.7))  # short ranges touch each other only if there are several
        for number in range(self.rng.choice((1, 2, 3, 7))):  # those that catch up share a scan
            self._create(stream, number, whole_share)
        try:
            await self._use_stream(stream)
        finally:
            stream.close()
        self._record_end()  # not at the end of the run, when the open watches must be complete

    def check_end(self) -> None:
        """Excuses the watches at a node that has not recovered, because it was removed or has a damaged disk."""
        if not (self._names or self._uncreated):
            return
        if self._instance.machine.store.revision < max(each.state.store.revision for each in self.cluster.running()):
            self._record_end()
        elif self._uncreated:
            raise ViolationError("watch: stalled", f"node {self._instance.number} never responds to {self._uncreated}")

    def _record_end(self) -> None:
        """Records that these watches have ended."""
        for watch_id in self._names:
            self._note({"kind": "cancelled", "watch_id": watch_id})
        self._names, self._uncreated = {}, []

    async def _use_stream(self, stream: SimStream) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + self.rng.expovariate(1 / MEAN_STREAM_S) * self.rng.choice(STREAM_FACTORS)
        while stream.open and (loop.time() < until or not self.busy):
            await asyncio.wait([stream.ended], timeout=self.rng.uniform(0.1, 0.6))
            dice = self.rng.random()
            if not self.busy:
                stream.resume_reading()
            elif dice < 0.15:
                stream.stalled = True
            elif stream.stalled:
                stream.resume_reading()
            elif dice < 0.3:
                stream.send_request(rpc.WatchRequest(progress_request=rpc.WatchProgressRequest()))
            elif dice < 0.35 and self._names:
                watch_id = self.rng.choice(sorted(self._names))
                stream.send_request(rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=watch_id)))
        if not stream.open:
            self.switch_node()

    def _create(self, stream: SimStream, number: int, whole_share: float) -> None:
        rng = self.rng
        whole = number == 0 or rng.random() < whole_share
        key, range_end = (PREFIX, PREFIX_END) if whole else draw_range(rng, PREFIX, min(self.traffic.keys, RUN_LENGTH))
        store = self._instance.machine.store
        kept = rng.randint(max(1, store.compact_revision, store.revision - 100), store.revision + 1)
        near = max(1, self.seen + rng.randint(-30, 8))
        start = self.seen + 1 if number == 0 and self.seen else rng.choice((0, near, kept, kept))
        filters = rng.choice(((), (), ("noput",), ("nodelete",)))
        request_fields: Fields = {
            "kind": "create",
            "watch": f"{self._name}/{number}",
            "key": key,
            "range_end": range_end,
            "start_revision": start,
            "prev_kv": rng.random() < 0.5,
            "filters": filters,
            "fragment": rng.random() < 0.3,
        }
        self.recorder.note("receive", self._name, "watch", request_fields)
        self._uncreated.append(request_fields["watch"])
        if request_fields["prev_kv"]:
            self._with_previous.add(request_fields["watch"])
        numbers = {"noput": rpc.WatchCreateRequest.NOPUT, "nodelete": rpc.WatchCreateRequest.NODELETE}
        create = rpc.WatchCreateRequest(
            key=to_bytes(key),
            range_end=to_bytes(range_end),
            start_revision=start,
            prev_kv=request_fields["prev_kv"],
            filters=[numbers[each] for each in filters],
            fragment=request_fields["fragment"],
            progress_notify=rng.random() < 0.5,
        )
        stream.send_request(rpc.WatchRequest(create_request=create))

    def _on_response(self, message: bytes) -> None:
        response = rpc.WatchResponse.FromString(message)
        revision = response.header.revision
        fields: Fields = {"watch_id": response.watch_id, "revision": revision}
        if response.created:
            name = self._uncreated.pop(0)
            self._names[response.watch_id] = name
            self._note({"kind": "created", "watch": name, **fields})
        elif response.canceled:
            self._names.pop(response.watch_id, None)
            self._note({"kind": "cancelled", **fields, "compact_revision": response.compact_revision})
            if response.compact_revision:
                self.seen = max(self.seen, response.compact_revision)
        elif response.events:
            self._check_previous(response)
            self._stream.stalled |= self.busy and self.rng.random() < self._stall_share
            self._note(
                {"kind": "events", **fields, "fragment": response.fragment, "events": [_event(e) for e in response.events]}
            )
            if self._names.get(response.watch_id, "").endswith("/0"):
                self.seen = max(self.seen, response.events[-1].kv.mod_revision - response.fragment)
        elif response.watch_id == -1:
            for watch_id in self._names:  # it applies to all watches of the stream
                self._note({"kind": "progress", "watch_id": watch_id, "revision": revision})
        else:
            self._note({"kind": "progress", **fields})

    def _check_previous(self, response: rpc.WatchResponse) -> None:
        """The checker of histories must excuse an event after any later compaction, because it knows no times."""
        name, compacted = self._names.get(response.watch_id), self._instance.machine.store.compact_revision
        for event in response.events if name in self._with_previous else ():
            if event.kv.version != 1 and event.kv.mod_revision > compacted and not event.HasField("prev_kv"):
                raise ViolationError("watch: prev_kv", f"{name}: the event {_event(event)} lacks its previous value")

    def _note(self, fields: Fields) -> None:
        self.recorder.note("receive", self._name, "watch", fields)


class Watcher(Program):
    """Uses the real client's watch, which moves between nodes by itself and must hide that. Each watch ends with the program's own
    write, so one that stalls is found as a program that hangs.
    """

    kind = "watcher"
    waits_for = "the event of its own write"
    _seen = 0

    async def act(self) -> None:
        name, start = f"watch {self.unique()}", self.rng.choice((0, self._seen + 1))

        def note(kind: str, **fields: Any) -> None:
            self.recorder.note("receive", name, "watch", {"kind": kind, "watch": name, "watch_id": 0, **fields})

        with suppress(RaftKVError):
            async with self.client.watch(PREFIX, PREFIX_END, start_revision=start, prev_kv=True) as watch:
                note("create", key=PREFIX, range_end=PREFIX_END, start_revision=start, prev_kv=True)
                note("created", revision=watch.revision)
                until = self.cluster.now() + self.rng.expovariate(1 / (2 * MEAN_STREAM_S))

                async def receive(timeout_s: float | None) -> None:
                    batch = await watch.next(timeout=timeout_s)
                    assert batch is not None, "only this block closes the watch"
                    self._seen = batch.revision
                    if batch.events:
                        note("events", revision=batch.revision, events=[_event(each) for each in batch.events])
                    note("progress", revision=watch.revision)

                try:
                    while self.busy and self.cluster.now() < until:
                        with suppress(TimeoutError):
                            await receive(1.0)
                    written = await self.do("put", {"key": f"{PREFIX}0", "value": self.unique()}) or {}
                    while watch.revision < written.get("revision", 0):
                        await receive(None)
                finally:
                    note("cancelled")


def _event(event: kv.Event) -> list[Any]:
    kind = "put" if event.type == kv.Event.PUT else "delete"
    key_value = event.kv
    previous = list(to_row(event.prev_kv)) if event.HasField("prev_kv") else None
    rest = [key_value.create_revision, key_value.mod_revision, key_value.version, key_value.lease, previous]
    return [kind, to_text(key_value.key), to_text(key_value.value), *rest]
