"""A read costs what it returns, however many keys were deleted and however many versions the others have."""

import random

import pytest

from raftkv.pb.rpc import CompactionRequest, Compare, RangeRequest
from raftkv.server.state.mvcc import finish, old_revision, read_view
from raftkv.server.storage.engine import Batch
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import compact, delete, get, keys, new_store, put, run, txn
from tests.server.state.metered import MeteredEngine


class Store:
    def __init__(self):
        self.engine = MeteredEngine()
        self.state = Overlay(self.engine)
        self.store = new_store(self.state)

    def put(self, numbers, value=b"value"):
        self.store.put_many([(b"k%05d" % number, value) for number in numbers])

    def measure(self):
        """Writes all rows to the disk, and starts to count."""
        self.engine.write(Batch(rows=self.state.seal()), sync=True)
        self.state.written()
        return self.engine.measure()


@pytest.fixture
def churned():
    """20 keys, with 99 deleted and compacted ones after each."""
    old = Store()
    for first in range(0, 2000, 100):
        old.put(range(first, first + 100))
        run(old.store, delete(b"k%05d" % (first + 1), b"k%05d" % (first + 100)))
    old.put([0])
    compact(old.store, old.store.revision)
    old.put([100])
    return old


@pytest.mark.parametrize(
    "request_",
    [
        get(b"k", b"l"),
        get(b"k", b"l", limit=10, sort_order=RangeRequest.DESCEND),
        get(b"k", b"l", limit=5, sort_target=RangeRequest.CREATE, sort_order=RangeRequest.ASCEND),
        get(b"k", b"l", min_mod_revision=3),
        get(b"k", b"l", revision=42),
        txn(put(b"k-new"), get(b"k", b"l")),
        txn(compare=[Compare(key=b"k", range_end=b"l", target=Compare.LEASE, lease=0)]),
        delete(b"k", b"l", prev_kv=True),
    ],
    ids=["list", "descending", "oldest", "filter", "old revision", "transaction", "compare", "delete"],
)
def test_a_range_steps_over_no_tombstones(churned, request_):
    work = churned.measure()
    run(churned.store, request_)
    assert work.tombstones == 0
    assert work.rows < 30


@pytest.mark.parametrize("changed", [1, 300])
def test_pages_read_one_version_of_each_key(changed):
    old = Store()
    for version in range(45):
        old.put(range(300), b"%d" % version)
    revision, first, listed = old.store.revision, b"k", []
    old.put(range(changed))
    work = old.measure()
    for _ in range(3):
        old.put([7])
        page = run(old.store, get(first, b"l", limit=100, revision=revision))
        assert page.count == 300 - len(listed)
        listed += [kv.value for kv in page.kvs]
        first = page.kvs[-1].key + b"\0"
    assert listed == [b"44"] * 300
    assert work.rows < 330 + 3 * changed


@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
def test_a_much_older_revision_skips_the_versions_of_a_key(order):
    old = Store()
    for version in range(200):
        old.put(range(20), b"%d" % version)
    work = old.measure()
    response = run(old.store, get(b"k", b"l", revision=102, sort_order=order))
    assert [kv.value for kv in response.kvs] == [b"100"] * 20
    assert work.rows < 200 * 20 / 4


def test_a_delete_reads_no_values_unless_they_are_needed():
    old = Store()
    old.put(range(100), bytes(10_000))
    old.store.needs_previous = False
    work = old.measure()
    assert run(old.store, delete(b"k", b"l")).deleted == 100
    assert work.bytes == 0


@pytest.mark.parametrize(
    "request_",
    [get(b"k", b"l"), get(b"k", b"l", revision=2), get(b"k", b"l", sort_target=RangeRequest.MOD)],
    ids=["now", "old", "sorted"],
)
def test_no_slice_reads_much_more_than_a_megabyte_when_small_values_precede_large_ones(request_):
    old = Store()
    old.store.put_many([(b"k%05d" % number, bytes(1 if number < 200 else 300_000)) for number in range(250)])
    old.put([999])
    work = old.measure()
    steps = old.store.range(request_)
    assert work.bytes < 2_500_000
    work = old.measure()
    for _ in steps:
        assert work.bytes < 2_500_000
        work = old.measure()


@pytest.mark.parametrize("slice_rows", [1, 3, 500])
def test_both_ways_to_an_old_revision_return_what_was_live_then(slice_rows, monkeypatch):
    rng, store, states = random.Random(slice_rows), new_store(), {}
    names = [b"a", b"a\0", *(b"k%02d" % number for number in range(20))]
    for _ in range(200):
        key = rng.choice(names[: rng.choice([3, 22])])
        run(
            store,
            rng.choice([put(key, b"v"), put(key), txn(delete(key, b"\0"), put(key)), delete(key)][: rng.choice([2, 2, 2, 4])]),
        )
        states[store.revision] = finish(store.range(get(b"\0", b"\0"))).kvs
    monkeypatch.setattr(old_revision, "SLICE_ROWS", slice_rows)
    monkeypatch.setattr(read_view, "SLICE_ROWS", slice_rows)
    for revision, kvs in states.items():
        monkeypatch.setattr(old_revision, "CHANGES_PER_KEY", rng.choice([0, 1000]))
        monkeypatch.setattr(old_revision, "PROBE_ROWS", rng.randint(1, 5))
        first, end, limit, order = rng.choice(names[:6]), rng.choice(names[4:]), rng.randrange(6), rng.choice([1, 2])
        expected = [kv for kv in kvs if first <= kv.key < end][:: -1 if order == RangeRequest.DESCEND else 1]
        response = run(store, get(first, end, revision=revision, limit=limit, sort_order=order))
        assert list(response.kvs) == expected[: limit or None], keys(response)
        assert (response.count, response.more) == (len(expected), 0 < limit < len(expected))


def test_a_step_of_the_garbage_collection_reads_about_a_megabyte():
    old = Store()
    for _ in range(2):
        old.put(range(40), bytes(300_000))
    run(old.store, CompactionRequest(revision=old.store.revision))
    work = old.measure()
    for _ in old.store.collect_garbage():
        assert work.bytes < 2_000_000
        work = old.measure()
    assert old.store.size_in_use < 41 * 300_000


def test_a_list_reads_recently_written_keys_from_memory():
    old = Store()
    old.put(range(400))
    old.put(range(400, 800))
    work = old.measure()
    assert len(run(old.store, get(b"k", b"l")).kvs) == 800
    assert work.rows == 0


@pytest.mark.parametrize("changed", [1, 5000])
def test_a_paused_list_returns_no_value_that_was_written_since(changed):
    old = Store()
    old.put(range(400))
    old.put(range(400, 800))
    old.measure()
    steps = old.store.range(get(b"k", b"l"))
    for first in range(700, 700 + changed, 500):
        old.put(range(first, first + min(changed, 500)), b"later")
    old.measure()
    for number in range(400, 800):
        old.store.value(b"k%05d" % number)
    assert {kv.value for kv in finish(steps).kvs} == {b"value"}


@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
def test_keys_with_many_versions_cost_two_rows_each(order):
    old = Store()
    for version in range(40):
        old.put(range(100), b"%d" % version)
    run(old.store, delete(b"k00040", b"k00060"))
    old.put(range(100, 110))
    work = old.measure()
    assert [kv.value for kv in run(old.store, get(b"k", b"l", revision=22, sort_order=order)).kvs] == [b"20"] * 100
    assert work.rows < 2 * 110 + 1500  # and the changes that show that there are too many


def test_one_large_revision_among_small_ones_sends_no_read_over_the_tombstones(churned):
    revision = churned.store.revision
    churned.put(range(0, 2000, 100), b"later")
    for _ in range(100):
        churned.put([0])
    work = churned.measure()
    assert [kv.value for kv in run(churned.store, get(b"k", b"l", revision=revision)).kvs] == [b"value"] * 20
    assert work.tombstones == 0


def test_a_slice_of_a_transaction_passes_the_same_tombstones_only_a_few_times(churned):
    revision = churned.store.revision
    for _ in range(600):
        churned.put([0])
    work = churned.measure()
    steps = churned.store.read_txn(txn(*[get(b"k00001", b"k00100", revision=revision)] * 100))
    in_first_slice = work.tombstones
    finish(steps)
    assert 0 < in_first_slice <= work.tombstones / 10
