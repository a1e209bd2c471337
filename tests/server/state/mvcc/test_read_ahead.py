"""Values of changes that are read ahead, key by key: the same events, for fewer lookups and in bounded memory."""

from collections import Counter
from random import Random

import pytest

from raftkv.server.storage.overlay import OverlayView
from raftkv_chaos.rigs.requests import delete, new_store, put, run, txn


@pytest.fixture
def reads(monkeypatch):
    """Counts the lookups of frozen views, and the bytes that they read in any way."""
    counts, get, get_many = Counter(), OverlayView.get, OverlayView.get_many

    def counted_get(view, table, key):
        value = get(view, table, key)
        counts.update(lookups=1, size=len(value))
        return value

    def counted_get_many(view, table, keys):
        for value in get_many(view, table, keys):
            counts["size"] += len(value)
            yield value

    monkeypatch.setattr(OverlayView, "get", counted_get)
    monkeypatch.setattr(OverlayView, "get_many", counted_get_many)
    return counts


def write_versions(store, versions, value):
    for _ in range(versions):
        run(store, txn(*(put(b"k%d" % number, value) for number in range(50))))


@pytest.mark.parametrize("wanted_bytes", [0, 70_000, 10**7])
def test_events_are_those_that_were_applied(wanted_bytes):
    store, rng, applied = new_store(), Random(1), []
    for number in range(1200):
        key = b"k\0%d" % rng.randrange(rng.choice((5, 500)))
        value = rng.randbytes(20_000 if 700 < number < 720 else 50)
        applied += store.put(put(key, value)).events if number % 9 else store.delete_range(delete(key)).events
    batches = store.changes(2, store.revision, previous=True, wanted_bytes=lambda: wanted_bytes)
    assert [event for batch in batches for event in batch] == applied


@pytest.mark.interpreted
def test_many_versions_of_a_key_need_no_lookups(reads):
    store = new_store()
    write_versions(store, 45, b"v")
    events = [event for batch in store.changes(2, store.revision, wanted_bytes=lambda: 10**7) for event in batch]
    assert reads["lookups"] == 250, "only in the first window, which shows the size of the values"
    assert reads["size"] == sum(len(event.encoded) for event in events)


@pytest.mark.interpreted
def test_large_values_after_small_ones_are_read_ahead_only_up_to_the_limit(reads):
    store, returned = new_store(), 0
    write_versions(store, 5, b"v")
    write_versions(store, 10, bytes(10_000))
    for batch in store.changes(2, store.revision, wanted_bytes=lambda: 100_000):
        returned += sum(len(event.encoded) for event in batch)
        assert reads["size"] - returned < 220_000
    assert reads["size"] == returned
