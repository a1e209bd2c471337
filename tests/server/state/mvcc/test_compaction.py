import pytest

from raftkv.errors import CompactedError, FutureRevisionError
from raftkv.pb.rpc import CompactionRequest
from raftkv.server.state.mvcc import MvccStore, compaction, finish, read_view
from raftkv.server.state.mvcc.layout import decode_key, decode_revision
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import compact, delete, get, new_store, put, run, txn


@pytest.fixture(params=["walk", "sweep"])
def method(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deletes versions in one way or the other, in steps of a few."""
    monkeypatch.setattr(compaction, "STEP_LOOKUPS", 3)
    monkeypatch.setattr(read_view, "FIRST_BATCH", 3)
    monkeypatch.setattr(read_view, "SLICE_ROWS", 3)
    if request.param == "sweep":
        monkeypatch.setattr(compaction, "MIN_SWEEP_LOOKUPS", 0)
        monkeypatch.setattr(compaction, "LOOKUP_COST", 10**9)


def history(state: Overlay) -> list[tuple[bytes, int]]:
    """(key, main revision) of every retained version. Checks that both tables have the same versions."""
    versions = [(decode_key(row), decode_revision(row)) for row, _ in state.scan(Table.HISTORY)]
    changes = [(change[1:], decode_revision(row)) for row, change in state.scan(Table.REVISIONS)]
    assert sorted(versions) == sorted(changes)
    return [(key, main) for key, (main, _) in versions]


@pytest.fixture
def state() -> Overlay:
    return Overlay(MemoryEngine())


@pytest.fixture
def store(state: Overlay) -> MvccStore:
    """a at 2, 3 and 6; b at 4, deleted at 5; c at 7, deleted at 8, and again at 9."""
    store = new_store(state)
    for request in (
        put(b"a", b"1"),
        put(b"a", b"2"),
        put(b"b"),
        delete(b"b"),
        put(b"a", b"3"),
        put(b"c"),
        delete(b"c"),
        put(b"c"),
    ):
        run(store, request)
    return store


ALL = [(b"a", 2), (b"a", 3), (b"a", 6), (b"b", 4), (b"b", 5), (b"c", 7), (b"c", 8), (b"c", 9)]


@pytest.mark.parametrize(
    ("revision", "kept"),
    [
        (0, ALL),
        (1, ALL),
        (2, ALL),
        (3, [pair for pair in ALL if pair != (b"a", 2)]),
        (4, [(b"a", 3), (b"a", 6), (b"b", 4), (b"b", 5), (b"c", 7), (b"c", 8), (b"c", 9)]),
        (5, [(b"a", 3), (b"a", 6), (b"b", 5), (b"c", 7), (b"c", 8), (b"c", 9)]),
        (6, [(b"a", 6), (b"c", 7), (b"c", 8), (b"c", 9)]),
        (7, [(b"a", 6), (b"c", 7), (b"c", 8), (b"c", 9)]),
        (8, [(b"a", 6), (b"c", 8), (b"c", 9)]),
        (9, [(b"a", 6), (b"c", 9)]),
    ],
)
@pytest.mark.parametrize("first", [0, 4, 5, 8])
@pytest.mark.usefixtures("method")
def test_compaction_keeps_the_newest_versions(
    state: Overlay, store: MvccStore, first: int, revision: int, kept: list[tuple[bytes, int]]
) -> None:
    if first < revision:
        compact(store, first)
    compact(store, revision)
    assert history(state) == kept


def test_deletion_at_the_compacted_revision_can_still_be_watched(store: MvccStore) -> None:
    compact(store, 5)
    events = [event for batch in store.changes(5, 5) for event in batch]
    assert [(event.key, event.encoded) for event in events] == [(b"b", None)]


def test_every_change_at_the_compacted_revision_can_still_be_watched(state: Overlay) -> None:
    store = new_store(state)
    run(store, txn(txn(put(b"a", b"1")), txn(delete(b"a"))))
    compact(store, 2)
    events = [event for batch in store.changes(2, 2) for event in batch]
    assert [(event.key, event.encoded is None) for event in events] == [(b"a", False), (b"a", True)]
    run(store, put(b"b"))
    compact(store, 3)
    assert history(state) == [(b"b", 3)]


def test_compaction_takes_effect_before_rows_are_removed(state: Overlay, store: MvccStore) -> None:
    response = run(store, CompactionRequest(revision=6))
    assert response.header.revision == 9
    assert history(state) == ALL
    assert (store.compact_revision, store.gc_pending, store.finished_compact_revision) == (6, True, -1)
    with pytest.raises(CompactedError):
        run(store, get(b"a", revision=5))
    with pytest.raises(CompactedError):
        store.changes(5, 9)
    finish(store.collect_garbage())
    assert (store.gc_pending, store.finished_compact_revision) == (False, 6)


def test_which_revisions_may_be_compacted(store: MvccStore) -> None:
    with pytest.raises(CompactedError):
        run(store, CompactionRequest(revision=-1))
    run(store, CompactionRequest(revision=0))
    with pytest.raises(CompactedError):
        run(store, CompactionRequest(revision=0))
    with pytest.raises(FutureRevisionError):
        run(store, CompactionRequest(revision=10))
    run(store, CompactionRequest(revision=9))
    assert store.revision == 9


def test_size_in_use_is_that_of_the_kept_versions(store: MvccStore) -> None:
    compact(store, 9)
    again = new_store()
    run(again, put(b"c"))
    run(again, put(b"a", b"3"))
    # The versions differ in their revision numbers only, which are all a byte long.
    assert store.size_in_use == again.size_in_use


def test_compaction_does_not_change_the_revision_across_a_restart(state: Overlay, store: MvccStore) -> None:
    compact(store, 9)
    store.record_metadata()
    again = new_store(state)
    assert (again.revision, again.compact_revision, again.finished_compact_revision) == (9, 9, 9)
    assert again.size_in_use == store.size_in_use


def busy_store(state: Overlay) -> MvccStore:
    """Many keys, deletions, and several changes in one revision, so that ranges of changes begin and end at every step."""
    store = new_store(state)
    for number in range(60):
        key = b"%d" % (number % 7)
        run(store, put(key, b"%d" % number) if number % 4 else delete(key, b"6"))
        run(store, txn(txn(put(b"x", key)), txn(delete(b"x" if number % 3 else b"y"))))
    return store


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.usefixtures("method")
def test_compaction_continues_after_a_crash_at_any_step() -> None:
    expected_state = Overlay(MemoryEngine())
    expected = busy_store(expected_state)
    compact(expected, 70)
    crash_at = 0
    while True:
        engine = MemoryEngine()
        survived = _scrub_and_crash(engine, crash_at)
        again_state = Overlay(engine)
        again = new_store(again_state)
        assert again.revision == expected.revision
        finish(again.collect_garbage())
        assert history(again_state) == history(expected_state)
        assert again.size_in_use == expected.size_in_use
        if survived:
            break
        crash_at += 1
    assert crash_at > 5


def _scrub_and_crash(engine: MemoryEngine, steps: int) -> bool:
    """Compacts and crashes after this number of steps, each written to disk. True if the garbage collection was complete
    before.
    """
    state = Overlay(engine)
    store = busy_store(state)
    run(store, CompactionRequest(revision=70))
    collect_garbage = store.collect_garbage()
    for _ in range(steps):
        if next(collect_garbage, "done") == "done":
            return True
        _write(engine, state)
    store.record_metadata()
    _write(engine, state)
    return False


def _write(engine: MemoryEngine, state: Overlay) -> None:
    engine.write(Batch(rows=state.seal()), sync=True)
    state.written()


@pytest.mark.parametrize("steps", range(12))
@pytest.mark.usefixtures("method")
def test_compaction_can_advance_while_rows_are_deleted(steps: int) -> None:
    expected_state, state = Overlay(MemoryEngine()), Overlay(MemoryEngine())
    compact(busy_store(expected_state), 90)
    store = busy_store(state)
    run(store, CompactionRequest(revision=30))
    collect_garbage = store.collect_garbage()
    for _ in range(steps):
        next(collect_garbage, None)
    run(store, CompactionRequest(revision=90))
    finish(collect_garbage)
    finish(store.collect_garbage())
    assert history(state) == history(expected_state)


@pytest.mark.parametrize("steps", range(8))
@pytest.mark.usefixtures("method")
def test_compaction_can_advance_inside_a_revision(state: Overlay, steps: int) -> None:
    store = new_store(state)
    for number in range(10):
        run(store, put(b"%d" % number))
    run(store, delete(b"\0", b"\0"))
    run(store, put(b"x"))
    run(store, CompactionRequest(revision=store.revision - 1))
    collect_garbage = store.collect_garbage()
    for _ in range(steps):
        next(collect_garbage, None)
    run(store, CompactionRequest(revision=store.revision))
    finish(store.collect_garbage())
    assert history(state) == [(b"x", store.revision)]


@pytest.mark.parametrize("steps", range(4))
def test_a_walk_that_a_restart_gives_a_later_target_deletes_the_tombstone_at_its_first(state: Overlay, steps: int) -> None:
    store = new_store(state)
    for request in (put(b"a"), delete(b"a"), put(b"b"), CompactionRequest(revision=3)):
        run(store, request)
    collect_garbage = store.collect_garbage()
    next(collect_garbage)
    run(store, CompactionRequest(revision=4))
    store.record_metadata()
    for _ in range(steps):
        next(collect_garbage, None)
    finish(new_store(state).collect_garbage())
    assert history(state) == [(b"b", 4)]


def test_second_compaction_costs_by_the_changes_since_the_first(state: Overlay) -> None:
    store = new_store(state)
    for number in range(3000):
        run(store, put(b"%d" % number))
    compact(store, store.revision)
    for _ in range(10):
        run(store, put(b"1"))
    run(store, CompactionRequest(revision=store.revision))
    assert len(list(store.collect_garbage())) <= 2
    assert len(history(state)) == 3000


def test_many_changes_since_the_last_compaction_are_deleted_by_a_sweep(state: Overlay) -> None:
    store = new_store(state)
    for number in range(3000):
        run(store, put(b"%d" % (number % 10)))
    run(store, CompactionRequest(revision=store.revision))
    assert len(list(store.collect_garbage())) < 3000 // compaction.STEP_LOOKUPS
    assert len(history(state)) == 10
