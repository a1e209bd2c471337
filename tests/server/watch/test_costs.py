"""The cost of catching up, counted in bytes read from history, and which watchers fall behind."""

import pytest

from raftkv.server.state.mvcc import finish
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import OverlayView
from raftkv.server.watch.backlog_limit import BacklogLimit
from raftkv_chaos.rigs.requests import compact, delete, put, txn
from tests.server.watch.rig import Rig

VALUE = bytes(50_000)
MIB = 1024 * 1024


@pytest.fixture
def reads(monkeypatch):
    """The sizes of the values that frozen views read from history."""
    sizes, get, get_many = [], OverlayView.get, OverlayView.get_many

    def counted(view, table, key):
        value = get(view, table, key)
        if table is Table.HISTORY:
            sizes.append(len(value))
        return value

    def counted_many(view, table, keys):
        for value in get_many(view, table, keys):
            sizes.append(len(value))
            yield value

    monkeypatch.setattr(OverlayView, "get", counted)
    monkeypatch.setattr(OverlayView, "get_many", counted_many)
    return sizes


def read_in_turns(rig, clients):
    """As over a network: responses are read only after the server has sent all that it can."""
    while rig.hub.slow_watchers:
        rig.work()
        for client in clients:
            client.read()
            client.reading = False
    assert not rig.errors


def create_and_forget(rig, prefix, count):
    for first in range(0, count, 100):
        rig.turn(txn(*(put(b"%b%05d" % (prefix, number)) for number in range(first, first + 100))))


@pytest.mark.interpreted
@pytest.mark.parametrize("behind", [(400,), (400, 100), (400, 390, 200)])
def test_resumed_watches_read_little_more_than_they_are_sent(reads, behind):
    rig = Rig()
    rig.turn(*(put(b"a", VALUE) for _ in range(400)))
    clients = [rig.client(reading=False) for _ in behind]
    for client, revisions in zip(clients, behind, strict=True):
        client.watch(b"a", start_revision=402 - revisions)
    read_in_turns(rig, clients)
    assert tuple(len(client.seen()) for client in clients) == behind
    assert 400 <= len(reads) < 1.25 * sum(behind)


@pytest.mark.interpreted
@pytest.mark.parametrize("prev_kv", [False, True])
def test_values_that_are_read_ahead_are_sent_before_the_scan_ends(reads, monkeypatch, prev_kv):
    monkeypatch.setattr("raftkv.server.watch.catch_up.MAX_COLLECTED_BYTES", 2 * MIB)
    rig = Rig()
    for _ in range(50):
        rig.turn(txn(*(put(b"k%d" % number, bytes(2000)) for number in range(50))))
    client = rig.client(reading=False)
    client.watch(b"k", b"l", start_revision=1, prev_kv=prev_kv)
    read_in_turns(rig, [client])
    assert len(client.seen()) == 2500
    assert len(reads) < 2800
    assert max(response.ByteSize() for response in client.responses) < 1.25 * MIB


def test_stalled_clients_get_one_response_each_when_the_backlogs_are_large():
    rig = Rig()
    rig.hub.backlog_limit = BacklogLimit(48 * MIB)
    rig.turn(*(put(b"a", bytes(4000)) for _ in range(2400)))
    clients = [rig.client(reading=False) for _ in range(3)]
    for client in clients:
        client.watch(b"a", start_revision=1)
        rig.work()
    assert [client.backlog // MIB for client in clients] == [8, 1, 1]


@pytest.mark.interpreted
def test_many_watches_of_one_stream_read_each_value_about_once(reads):
    rig = Rig()
    rig.turn(*(put(b"k%d" % (number % 100), VALUE) for number in range(400)))
    client = rig.client(reading=False)
    for number in range(100):
        client.watch(b"k%d" % number, start_revision=1)
    read_in_turns(rig, [client])
    assert all(len(client.seen(number)) == 4 for number in range(100))
    assert len(reads) < 500


@pytest.mark.interpreted
def test_scan_for_a_rare_key_reads_no_values_that_a_later_watch_has_got(reads):
    rig = Rig()
    rig.turn(put(b"rare"), *(put(b"a", VALUE) for _ in range(100)))
    client = rig.client()
    for key, start in ((b"none", 1), (b"rare", 1), (b"a", 102)):
        client.watch(key, start_revision=start)
    rig.settle([client])
    assert len(reads) == len(client.seen(1) + client.seen(2)) == 2


@pytest.mark.interpreted
def test_slices_and_collected_events_are_bounded_in_bytes(reads):
    rig = Rig()
    rig.turn(*(put(b"k%d" % (number % 100), VALUE) for number in range(300)))
    for number in range(100):
        rig.client().watch(b"k%d" % number, start_revision=1)
    while rig.hub.slow_watchers:
        reads.clear()
        rig.work(1)
        assert sum(reads) < MIB
        assert rig.hub.pending_events * len(VALUE) < 9 * MIB
    assert rig.hub.events_sent == 300


@pytest.mark.parametrize("watches", [20, 1500], ids=["fewer filters than events", "more"])
def test_large_delete_and_compaction_end_no_watch_of_other_keys(watches):
    rig = Rig()
    create_and_forget(rig, b"other/", 1100)
    client = rig.client()
    for number in range(watches):
        client.watch(b"mine/%d" % number)
    rig.turn(delete(b"other/", b"other0"), put(b"mine/7", b"v"))
    assert rig.hub.slow_watchers == 0
    rig.turn(put(b"last"))
    compact(rig.store, rig.store.revision)
    rig.settle([client])
    assert rig.hub.watchers == watches
    assert [value for _, _, value in client.seen(7)] == [b"v"]


def test_only_watches_with_many_events_of_a_large_turn_fall_behind():
    rig = Rig()
    create_and_forget(rig, b"k/", 1100)
    client = rig.client()
    few, many = client.watch(b"k/00001", b"k/00003"), client.watch(b"k/", b"\0")
    rig.turn(txn(put(b"k/00002", b"2"), put(b"k/00001", b"1")), delete(b"k/", b"k0"))
    assert [(key, value) for _, key, value in client.seen(few)] == [
        (b"k/00002", b"2"),
        (b"k/00001", b"1"),
        (b"k/00001", b"-"),
        (b"k/00002", b"-"),
    ]
    assert rig.hub.slow_watchers == 1
    rig.settle([client])
    assert len(client.seen(many)) == 1102


@pytest.mark.parametrize("leases", [False, True], ids=["a range", "keys of many leases"])
def test_delete_keeps_few_previous_values_and_watchers_get_the_others_from_history(leases):
    rig = Rig()
    keys = [b"k/%02d" % number for number in range(40)]
    rig.turn(*(put(key, key + bytes(MIB)) for key in keys))
    client = rig.client()
    early, late = (client.watch(key, prev_kv=True) for key in (keys[0], keys[-1]))
    plain = client.watch(keys[-1])
    work = rig.store.delete_groups([[key] for key in keys]) if leases else rig.store.delete_range(delete(b"k/", b"k0"))
    events = finish(work) if leases else finish(work).events
    assert sum(len(event.previous) for event in events) < 17 * MIB
    rig.hub.add(events)
    rig.hub.publish()
    assert [len(client.seen(watch)) for watch in (early, late, plain)] == [1, 0, 1]
    rig.settle([client])
    assert [client.of(watch)[-1].events[0].prev_kv.value[:4] for watch in (early, late)] == [keys[0], keys[-1]]


def test_turn_is_bounded_in_pairs_of_events_and_overlapping_ranges():
    rig = Rig()
    client = rig.client()
    for number in range(200):
        client.watch(b"k", b"l%d" % number)
    rig.turn(*(put(b"k%d" % number) for number in range(300)))
    assert rig.hub.events_sent == 0
    rig.settle([client])
    assert rig.hub.events_sent == 200 * 300


@pytest.mark.interpreted
def test_watches_are_limited_by_the_size_of_their_keys(monkeypatch):
    monkeypatch.setattr("raftkv.server.watch.stream.MAX_WATCHERS_BYTES", 2500)
    client = Rig().client()
    assert [client.watch(bytes(1000)) for _ in range(4)] == [0, 1, 2, -1]
    assert client.responses[-1].cancel_reason == "etcdserver: too many requests"
    client.stream.cancel(0)
    assert client.watch(bytes(1000)) == 3
