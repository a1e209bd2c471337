"""The recent events in memory are whole revisions, and limited."""

import pytest

from raftkv.server.state.mvcc import Event
from raftkv.server.watch.recent_events import RecentEvents, events_bytes
from raftkv_chaos.rigs.requests import put
from tests.server.watch.rig import Rig


def event(revision: int) -> Event:
    return Event(b"k", revision, b"v", None)


@pytest.mark.interpreted
def test_recent_events_begin_with_a_whole_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.watch.recent_events.MAX_EVENTS", 5)
    recent = RecentEvents(1)
    for revision in range(2, 10, 2):
        recent.add([event(revision), event(revision), event(revision + 1)], 0)
    assert recent.begin == 7
    assert [one.revision for batch in recent.between(8, 100, -1) for one in batch] == [8, 8, 9]
    assert [one.revision for batch in recent.between(9, 9, -1) for one in batch] == [9]


@pytest.mark.interpreted
def test_recent_events_are_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.watch.recent_events.MAX_BYTES", 1000)
    recent = RecentEvents(1)
    for revision in range(2, 10):
        events = [Event(b"k", revision, bytes(300), None)]
        recent.add(events, events_bytes(events))
    assert recent.begin == 7


@pytest.mark.interpreted
def test_watcher_that_is_a_little_behind_reads_no_history_from_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a")
    rig.turn(put(b"a", b"1"), put(b"a", b"2"))
    monkeypatch.setattr(rig.store, "changes", None)
    client.watch(b"a", start_revision=3)
    rig.settle([client])
    assert client.seen(1) == [(3, b"a", b"2")]


def test_events_without_watchers_are_read_from_the_store() -> None:
    rig = Rig()
    client = rig.client()
    for start in (1, 2):
        rig.turn(put(b"a"), put(b"a"))
        client.watch(b"a", watch_id=start, start_revision=1)
        rig.settle([client])
        client.stream.cancel(start)
    assert [[revision for revision, _, _ in client.seen(watch_id)] for watch_id in (1, 2)] == [[2, 3], [2, 3, 4, 5]]
