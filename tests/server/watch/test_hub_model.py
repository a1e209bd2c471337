"""Random writes, watches, slow clients, compactions and snapshots; the responses of every watch are compared with all events.

The guarantees are etcd's (learning/api_guarantees): ordered, unique, reliable, atomic, resumable, bookmarkable.
"""

import pytest

from tests.server.watch.model import RANGES, World

SEEDS = 40
STEPS = 120


@pytest.mark.parametrize("seed", range(SEEDS))
def test_every_watch_gets_all_its_events_under_random_load(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.watch.hub.MAX_BACKLOG_BYTES", 1000)
    monkeypatch.setattr("raftkv.server.watch.recent_events.MAX_EVENTS", 10 if seed % 2 else 200)
    world = World(seed)
    for _ in range(STEPS):
        world.step()
    world.check()


def test_previous_key_value_is_that_before_the_revision() -> None:
    world = World(1)
    world.open()
    for key, end in RANGES:
        world.clients[0].watch(key, end, prev_kv=True)
    for _ in range(100):
        world.write()
    for key, end in RANGES:
        world.clients[0].watch(key, end, prev_kv=True, start_revision=1)
    world.rig.settle(world.clients)
    before = {(event.revision, event.key): event.prev_kv for event in world.rig.events}
    events = [event for response in world.clients[0].responses for event in response.events]
    assert len(events) > 200
    for event in events:
        previous = before[event.kv.mod_revision, event.kv.key]
        assert (event.prev_kv if event.HasField("prev_kv") else None) == previous


@pytest.mark.interpreted
@pytest.mark.parametrize("seed", range(12))
def test_every_watch_gets_all_its_events_when_turns_and_scans_are_large(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "hub.MAX_BACKLOG_BYTES": 1000,
        "recent_events.MAX_EVENTS": 10,
        "synced_groups.MAX_LIVE_EVENTS": 1 + seed % 4,
        "synced_groups.MAX_LIVE_MATCHES": 5,
        "synced_groups.FEW_EVENTS": 1 + seed % 2,
        "catch_up.MAX_COLLECTED_BYTES": 300,
        "catch_up.SLICE_MATCHES": 3,
        "catch_up.SLICE_BYTES": 100,
    }.items():
        monkeypatch.setattr(f"raftkv.server.watch.{name}", value)
    world = World(seed)
    for _ in range(STEPS):
        world.step()
    world.check()
