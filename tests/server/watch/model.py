"""A random test of the watch hub: every watch must receive exactly the events of its range, whatever else happens.

Writes, new watches, slow clients, compactions and snapshots are mixed at random.
"""

import random
from typing import NamedTuple

from raftkv.pb import rpc
from raftkv_chaos.rigs.requests import compact, delete, put, txn
from tests.server.watch.rig import Rig, WatchingClient

KEYS = (b"a", b"a/1", b"a/2", b"b", b"b/1", b"c")
RANGES = ((b"a", b""), (b"a/", b"a0"), (b"b", b"\0"), (b"", b"\0"), (b"a/1", b"b/1"))


class Watch(NamedTuple):
    """A watch request."""

    client: WatchingClient
    watch_id: int
    request: rpc.WatchCreateRequest
    start: int


class World:
    """A hub, its clients and their watches. `step` does something at random, `check` compares all watches with all events."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.rig = Rig(fragment_bytes=300)
        self.clients: list[WatchingClient] = []
        self.watches: list[Watch] = []
        self.compacted = -1

    def step(self) -> None:
        action = self.rng.choices(
            (
                self.write,
                self.watch,
                self.open,
                self.slow,
                self.work,
                self.cancel,
                self.compact,
                self.send_progress,
                self.snapshot,
                self.close,
            ),
            (30, 12, 4, 10, 15, 4, 1, 8, 1, 1),
        )[0]
        action()

    def write(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            key, value = self.rng.choice(KEYS), bytes(self.rng.randint(0, 60))
            kind = self.rng.randrange(6)
            if kind == 0:
                self.rig.apply(delete(key, self.rng.choice((b"", b"z"))))
            elif kind == 1:
                self.rig.apply(txn(put(key, value), txn(delete(self.rng.choice(KEYS))), put(key + b"+")))
            else:
                self.rig.apply(put(key, value))
        self.rig.hub.publish()

    def watch(self) -> None:
        if not self.clients:
            return
        client, revision = self.rng.choice(self.clients), self.rig.hub.revision
        key, end = self.rng.choice(RANGES)
        start = self.rng.choice((0, 0, 1, max(1, revision - self.rng.randint(0, 20)), revision + self.rng.randint(1, 5)))
        request = rpc.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=start,
            prev_kv=self.rng.random() < 0.4,
            fragment=self.rng.random() < 0.3,
            progress_notify=self.rng.random() < 0.5,
            filters=self.rng.choice(([], [], [rpc.WatchCreateRequest.NOPUT], [rpc.WatchCreateRequest.NODELETE])),
        )
        watch_id = client.stream._next_id
        client.stream.create(request)
        self.watches.append(Watch(client, watch_id, request, start or revision + 1))

    def open(self) -> None:
        if len(self.clients) < 5:
            self.clients.append(self.rig.client())

    def slow(self) -> None:
        if self.clients:
            client = self.rng.choice(self.clients)
            if client.reading:
                client.reading = False
            else:
                client.read()

    def work(self) -> None:
        self.rig.work(self.rng.randint(1, 5))

    def cancel(self) -> None:
        if self.watches:
            watch = self.rng.choice(self.watches)
            watch.client.stream.cancel(watch.watch_id)

    def close(self) -> None:
        if len(self.clients) > 3:
            self.clients.pop(0).stream.close()

    def compact(self) -> None:
        target = self.rig.store.revision - self.rng.randint(0, 10)
        if target > max(1, self.compacted):
            compact(self.rig.store, target)
            self.compacted = target

    def send_progress(self) -> None:
        self.rig.timers.fire()
        if self.clients:
            self.rng.choice(self.clients).stream.progress()

    def snapshot(self) -> None:
        """Replaces the state, as when a leader's snapshot is installed."""
        self.rig.hub.hold()
        for _ in range(self.rng.randint(0, 4)):
            written = self.rig.store.put(put(self.rng.choice(KEYS), b"leader's"))
            self.rig.events += written.events
        self.watch()
        self.rig.work(1)
        self.rig.hub.resume()

    # --- checks -------------------------------------------------------------------------------------------

    def check(self) -> None:
        self.rig.settle(self.clients)
        for client in self.clients:
            revisions = [response.header.revision for response in client.responses]
            assert revisions == sorted(revisions)
        for watch in self.watches:
            if watch.client in self.clients:
                self.check_watch(watch)

    def check_watch(self, watch: Watch) -> None:
        responses = watch.client.of(watch.watch_id)
        assert [response.created for response in responses] == [True] + [False] * (len(responses) - 1)
        received = self.received(responses)
        expected = self.expected(watch)
        assert received == expected[: len(received)]
        cancelled = [response for response in responses if response.canceled]
        if not cancelled:
            assert received == expected
        else:
            assert cancelled[0].compact_revision <= max(0, self.compacted)
        assert not cancelled or responses[-1] is cancelled[0]
        self.check_atomic(responses)
        self.check_bookmarks(watch, expected)

    def received(self, responses: list[rpc.WatchResponse]) -> list[tuple[int, bytes, bytes | None]]:
        received = []
        for response in responses:
            for event in response.events:
                assert event.kv.mod_revision <= response.header.revision
                received.append((event.kv.mod_revision, event.kv.key, None if event.type else event.kv.value))
        return received

    def expected(self, watch: Watch) -> list[tuple[int, bytes, bytes | None]]:
        key, end, filters = watch.request.key or b"\0", watch.request.range_end, watch.request.filters
        return [
            (event.revision, event.key, None if event.encoded is None else event.kv.value)
            for event in self.rig.events
            if event.revision >= watch.start
            and (event.key == key if not end else event.key >= key and (end == b"\0" or event.key < end))
            and int(event.encoded is None) not in filters
        ]

    def check_atomic(self, responses: list[rpc.WatchResponse]) -> None:
        last, whole = 0, True
        for response in responses:
            if response.events:
                first = response.events[0].kv.mod_revision
                assert first > last or (first == last and not whole)
                last, whole = response.events[-1].kv.mod_revision, not response.fragment

    def check_bookmarks(self, watch: Watch, expected: list[tuple[int, bytes, bytes | None]]) -> None:
        seen = 0
        for response in watch.client.responses:
            if response.watch_id == watch.watch_id:
                seen += len(response.events)
                if response.canceled:
                    return
            mine = response.watch_id in {watch.watch_id, -1} and not response.created and not response.events
            if mine and (response.watch_id == watch.watch_id or self.created_before(watch, response)):
                assert seen == sum(revision <= response.header.revision for revision, _, _ in expected)

    def created_before(self, watch: Watch, response: rpc.WatchResponse) -> bool:
        for one in watch.client.responses:
            if one is response:
                return False
            if one.watch_id == watch.watch_id:
                return True
        return False
