"""Results do not depend on how far a replica has applied the log or deleted compacted versions, or on its size."""

from itertools import count

import pytest

from raftkv.errors import CompactedError
from raftkv.pb.rpc import CompactionRequest
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.engine import Batch
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import compact, delete, get, new_store, put, run, txn, written
from tests.server.state import commands


def store_at_revision_6(state=None):
    store = new_store(state)
    for request in (put(b"a", b"1"), put(b"b", b"1"), delete(b"b"), put(b"a", b"2"), put(b"a", b"3")):
        run(store, request)
    return store


def test_the_hash_of_a_revision_ignores_later_ones():
    ahead = store_at_revision_6()
    run(ahead, put(b"a", b"later"))
    assert finish(ahead.hash(6)).checksum == finish(store_at_revision_6().hash(6)).checksum != finish(ahead.hash(7)).checksum


@pytest.mark.parametrize("revision", range(2, 6))
def test_the_hash_is_the_same_before_and_after_compacted_versions_are_deleted(revision):
    store = store_at_revision_6()
    run(store, CompactionRequest(revision=revision))
    before = finish(store.hash(6))
    finish(store.collect_garbage())
    assert finish(store.hash(6)) == before


def test_a_transaction_cannot_read_a_compacted_revision_whose_versions_are_not_deleted_yet():
    store = store_at_revision_6()
    run(store, CompactionRequest(revision=5))
    with pytest.raises(CompactedError):
        run(store, txn(put(b"c"), get(b"a", revision=3)))


def test_a_crash_after_any_slice_of_the_deletion_leaves_no_compacted_version_for_good():
    expected = store_at_revision_6()
    compact(expected, 6)
    for slices in count(1):
        engine = MemoryEngine()
        store = store_at_revision_6(state := Overlay(engine))
        run(store, CompactionRequest(revision=6))
        store.record_metadata()
        work = store.collect_garbage()
        ended = "end" in [next(work, "end") for _ in range(slices)]
        engine.write(Batch(rows=state.seal()), sync=True)
        restarted = new_store(Overlay(engine))
        finish(restarted.collect_garbage())
        assert restarted.size_in_use == expected.size_in_use
        if ended:
            return


def test_a_key_that_a_transaction_deletes_and_creates_has_no_previous_value_live_or_in_history():
    store = store_at_revision_6()
    live = written(store.txn(txn(delete(b"\0", b"\0"), put(b"a", b"new")))).events
    stored = [event for events in store.changes(7, 7, previous=True) for event in events]
    assert [event.previous is None for event in live] == [event.previous is None for event in stored] == [False, True]


def test_only_an_alarm_in_the_log_makes_a_large_store_reject_puts():
    machine = commands.Machine()
    for key in (b"a", b"b", b"c"):
        assert machine.apply(**commands.put(key, bytes(1 << 20), prev_kv=True)).error is None
