"""Which responses each watch gets, and when."""

import pytest

from raftkv.pb import rpc
from raftkv.server.state.mvcc import Event
from raftkv.server.watch.encoding import MAX_SEND_BYTES, event_piece
from raftkv.server.watch.hub import MAX_BACKLOG_BYTES, MAX_RECHECKED
from raftkv_chaos.rigs.requests import compact, delete, put, txn
from tests.server.watch.rig import INTERVAL_S, Rig

NOPUT, NODELETE = rpc.WatchCreateRequest.NOPUT, rpc.WatchCreateRequest.NODELETE


def test_created_is_sent_before_any_event() -> None:
    rig = Rig()
    rig.turn(put(b"a", b"1"))
    client = rig.client()
    client.watch(b"a")
    rig.turn(put(b"a", b"2"), put(b"b"))
    created, response = client.responses
    assert (created.created, created.header.revision) == (True, 2)
    assert client.seen() == [(3, b"a", b"2")]
    assert response.header.revision == 4


def test_events_are_sent_at_the_end_of_the_turn() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a")
    rig.apply(put(b"a"))
    assert not client.seen()
    rig.hub.publish()
    assert client.seen() == [(2, b"a", b"")]


def test_watch_created_in_the_middle_of_a_turn_misses_no_event() -> None:
    rig = Rig()
    client = rig.client()
    rig.apply(put(b"a", b"1"))
    client.watch(b"a")
    rig.turn(put(b"a", b"2"))
    rig.settle([client])
    rig.turn(put(b"a", b"3"))
    assert client.seen() == [(2, b"a", b"1"), (3, b"a", b"2"), (4, b"a", b"3")]
    assert client.responses[0].header.revision == 1


@pytest.mark.parametrize("published", [False, True])
def test_first_watch_with_previous_values_gets_those_that_no_put_has_read(published) -> None:
    rig = Rig()
    rig.client().watch(b"a")
    for value in (b"1", b"2"):
        rig.hub.add([rig.store.put_plain(b"a", value)])
    if published:
        rig.hub.publish()
    client = rig.client()
    client.watch(b"a", start_revision=3, prev_kv=True)
    rig.hub.add([rig.store.put_plain(b"a", b"3")])
    rig.hub.publish()
    rig.settle([client])
    assert [event.prev_kv.value for response in client.responses for event in response.events] == [b"1", b"2"]


def test_watch_from_a_past_revision_gets_history_and_then_new_events() -> None:
    rig = Rig()
    for value in (b"1", b"2", b"3"):
        rig.turn(put(b"a", value))
    client = rig.client()
    client.watch(b"a", start_revision=3)
    assert not client.seen()
    rig.turn(put(b"a", b"4"))
    rig.settle([client])
    rig.turn(put(b"a", b"5"))
    assert client.seen() == [(number + 1, b"a", b"%d" % number) for number in (2, 3, 4, 5)]
    assert client.responses[1].header.revision == 5  # the store's, as etcd has it while catching up


def test_start_revision_one_is_all_history_and_zero_is_now() -> None:
    rig = Rig()
    rig.turn(put(b"a", b"1"))
    client = rig.client()
    client.watch(b"a", start_revision=1)
    now = client.watch(b"a")
    rig.settle([client])
    assert client.seen(0) == [(2, b"a", b"1")]
    assert client.seen(now) == []


def test_watch_from_a_future_revision_gets_no_earlier_events() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a", start_revision=5)
    client.stream.progress()
    rig.turn(put(b"a", b"2"), put(b"a", b"3"))
    assert len(client.responses) == 1
    rig.turn(put(b"a", b"4"), put(b"a", b"5"), put(b"a", b"6"))
    rig.settle([client])
    assert client.seen() == [(5, b"a", b"5"), (6, b"a", b"6")]
    assert client.responses[-1].watch_id == -1


def test_watch_from_a_future_revision_gets_the_event_at_that_revision() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a", start_revision=3)
    rig.turn(put(b"a", b"2"))
    rig.turn(put(b"a", b"3"))
    assert client.seen() == [(3, b"a", b"3")]


def test_watch_from_a_compacted_revision_is_cancelled_with_the_compact_revision() -> None:
    rig = Rig()
    for _ in range(4):
        rig.turn(put(b"a"))
    compact(rig.store, 4)
    client = rig.client()
    client.watch(b"a", start_revision=3)
    allowed = client.watch(b"a", start_revision=4)
    rig.settle([client])
    created, cancelled = client.of(0)
    assert (created.created, created.canceled) == (True, False)
    assert (cancelled.watch_id, cancelled.canceled, cancelled.compact_revision, cancelled.cancel_reason) == (0, True, 4, "")
    assert [revision for revision, _, _ in client.seen(allowed)] == [4, 5]
    assert rig.hub.watchers == 1


def test_compaction_before_the_catch_up_cancels_the_watch() -> None:
    rig = Rig()
    for _ in range(4):
        rig.turn(put(b"a"))
    client = rig.client()
    client.watch(b"a", start_revision=2)
    compact(rig.store, 4)
    rig.settle([client])
    assert client.responses[-1].compact_revision == 4
    assert not client.seen()


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        ({"key": b"a", "start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "range_end": b"b"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "watch_id": 7}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"key": b"b", "denied": "no"}, "no"),
    ],
)
def test_rejected_watch_has_no_id(request_: dict[str, object], reason: str) -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"x", watch_id=7)
    client.watch(**request_)  # type: ignore[arg-type]  # as parametrized
    refused = client.responses[-1]
    assert (refused.watch_id, refused.created, refused.canceled, refused.cancel_reason) == (-1, True, True, reason)
    assert rig.hub.watchers == 1


def test_assigned_ids_skip_those_that_clients_have_chosen() -> None:
    client = Rig().client()
    assert [client.watch(watch_id=number) for number in (1, 0, 0, 3, 0, 0)] == [1, 0, 2, 3, 4, 5]
    client.stream.cancel(4)
    assert client.watch() == 6  # etcd never gives an id twice by itself
    assert client.watch(watch_id=4) == 4


def test_cancelled_watch_gets_no_more_events() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a")
    other = client.watch(b"a")
    client.stream.cancel(0)
    client.stream.cancel(99)
    rig.turn(put(b"a"))
    assert [response.canceled for response in client.of(0)] == [False, True]
    assert len(client.of(other)) == 2
    assert not client.of(99)


def test_watch_cancelled_while_it_catches_up_gets_no_more_events() -> None:
    rig = Rig()
    for _ in range(3):
        rig.turn(put(b"a"))
    client = rig.client()
    for _ in range(2):
        client.watch(b"a", start_revision=1)
    rig.work(1)
    client.stream.cancel(0)
    rig.settle([client])
    assert client.seen(0) == []
    assert len(client.seen(1)) == 3


def test_filters_exclude_puts_or_deletions() -> None:
    rig = Rig()
    client = rig.client()
    for filters in ([NOPUT], [NODELETE], [NOPUT, NODELETE], [7]):
        client.watch(b"a", filters=filters)
        client.watch(b"a", filters=filters, start_revision=1)
    rig.turn(put(b"a"), delete(b"a"))
    rig.settle([client])
    revisions = [[revision for revision, _, _ in client.seen(watch_id)] for watch_id in range(8)]
    assert revisions == [[3], [3], [2], [2], [], [], [2, 3], [2, 3]]


def test_prev_kv_is_the_value_before_the_revision() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a", prev_kv=True)
    client.watch(b"a")
    rig.turn(put(b"a", b"1"))
    rig.turn(txn(txn(put(b"a", b"2")), txn(delete(b"a"))))
    late = client.watch(b"a", prev_kv=True, start_revision=1)
    rig.settle([client])
    for watch_id, expected in ((0, [b"", b"1", b"1"]), (1, [b"", b"", b""]), (late, [b"", b"1", b"1"])):
        events = [event for response in client.of(watch_id) for event in response.events]
        assert [event.prev_kv.value for event in events] == expected
        assert not events[0].HasField("prev_kv")


@pytest.mark.interpreted
@pytest.mark.parametrize("wishes", [(False, True), (True, False)])
def test_watches_that_catch_up_together_get_prev_kv_as_each_has_asked(wishes, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.server.watch.recent_events.MAX_EVENTS", 0)  # so the events are read from the store
    rig = Rig()
    for value in (b"1", b"2"):
        rig.turn(put(b"a", value))
    client = rig.client()
    client.watch(b"b", start_revision=3)  # its scan begins at once, so the others share the next one
    watches = {client.watch(b"a", prev_kv=wish, start_revision=3): wish for wish in wishes}
    rig.settle([client])
    for watch_id, wish in watches.items():
        (event,) = [event for response in client.of(watch_id) for event in response.events]
        assert event.prev_kv.value == (b"1" if wish else b"")


def test_compacted_prev_kv_is_omitted() -> None:
    rig = Rig()
    for value in (b"1", b"2"):
        rig.turn(put(b"a", value))
    compact(rig.store, 3)
    client = rig.client()
    client.watch(b"a", prev_kv=True, start_revision=3)
    rig.settle([client])
    (event,) = client.responses[-1].events
    assert not event.HasField("prev_kv")


def test_ranges_have_the_same_meaning_as_in_range_requests() -> None:
    rig = Rig()
    client = rig.client()
    for key, end in ((b"b", b"\0"), (b"", b"\0"), (b"", b""), (b"a", b"c"), (b"\0", b"b")):
        client.watch(key, end)
    rig.turn(put(b"a"), put(b"b"), put(b"c"), put(b"\0"))
    assert [[key for _, key, _ in client.seen(watch_id)] for watch_id in range(5)] == [
        [b"b", b"c"],
        [b"a", b"b", b"c", b"\0"],
        [b"\0"],
        [b"a", b"b"],
        [b"a", b"\0"],
    ]


def test_revision_is_never_split_without_the_fragment_option() -> None:
    rig = Rig(fragment_bytes=1000)
    client = rig.client()
    client.watch(b"a", b"z")
    client.watch(b"a", b"z", fragment=True)
    rig.turn(txn(*(put(b"a%d" % number, bytes(400)) for number in range(10))))
    assert len(client.of(0)) == 2
    parts = client.of(1)[1:]
    assert [part.fragment for part in parts] == [True] * (len(parts) - 1) + [False]
    assert len(parts) > 3
    assert client.seen(0) == client.seen(1)


@pytest.mark.interpreted
def test_response_body_is_encoded_once_for_all_watchers(monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[Event] = []

    def counting(event: Event, *, previous: bool) -> bytes:
        made.append(event)
        return event_piece(event, previous=previous)

    monkeypatch.setattr("raftkv.server.watch.hub.event_piece", counting)
    rig = Rig()
    clients = [rig.client() for _ in range(10)]
    for client in clients:
        for key, end in ((b"a", b""), (b"a", b"b"), (b"\0", b"\0")):
            client.watch(key, end)
    rig.turn(put(b"a"))
    assert len(made) == 1
    assert all(client.seen(watch_id) == [(2, b"a", b"")] for client in clients for watch_id in range(3))


def test_slow_client_gets_all_events_from_history() -> None:
    rig = Rig()
    slow, quick = rig.client(), rig.client()
    slow.watch(b"a")
    quick.watch(b"a")
    slow.reading = False
    value = bytes(100_000)
    for _ in range(50):
        rig.turn(put(b"a", value))
    assert 64 * 1024 < slow.backlog < 200_000
    assert rig.hub.slow_watchers == 1
    assert len(quick.seen()) == 50
    slow.read()
    rig.turn(put(b"a", b"last"))
    rig.settle([slow])
    assert slow.seen() == quick.seen()
    rig.turn(put(b"a", b"live again"))
    assert slow.seen() == quick.seen()


def test_catch_up_pauses_for_a_slow_client() -> None:
    rig = Rig()
    for _ in range(50):
        rig.turn(put(b"a", bytes(100_000)))
    slow, quick = rig.client(), rig.client()
    for client in (slow, quick):
        client.watch(b"a", start_revision=1)
        client.watch(b"a", start_revision=1)
    slow.reading = False
    rig.work()
    assert slow.backlog < 2 * 1_300_000  # a response of each watch
    assert rig.hub.slow_watchers == 2
    rig.settle([slow, quick])
    assert slow.seen(0) == slow.seen(1) == quick.seen(0) == quick.seen(1)


@pytest.mark.parametrize("begins", ["live", "in the past"])
def test_backlog_limit_counts_all_watches_of_a_stream(begins: str) -> None:
    rig = Rig()
    slow, quick = rig.client(), rig.client()
    start_revision = 0 if begins == "live" else 1
    puts = [put(b"a", bytes(50_000)) for _ in range(40)]
    if begins == "in the past":
        rig.turn(*puts)
    for _ in range(50):
        slow.watch(b"a", start_revision=start_revision)
    quick.watch(b"a", start_revision=start_revision)
    slow.reading = False
    if begins == "live":
        rig.turn(*puts)
    rig.work()
    revision = 50 * 50_000
    assert slow.backlog < MAX_SEND_BYTES + 2 * revision  # and not 100 MB
    rig.settle([slow, quick])
    assert len(quick.seen()) == 40
    assert all(slow.seen(watch_id) == quick.seen() for watch_id in range(50))


@pytest.mark.interpreted
def test_turn_with_very_many_events_is_read_from_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.watch.synced_groups.MAX_LIVE_EVENTS", 10)
    rig = Rig()
    client = rig.client()
    client.watch(b"a", b"z", prev_kv=True)
    rig.turn(*(put(b"a%02d" % number) for number in range(20)))
    rig.turn(delete(b"a", b"z"))
    assert not client.seen()
    rig.settle([client])
    assert len(client.seen()) == 40
    rig.turn(put(b"b"))
    assert client.seen()[-1] == (23, b"b", b"")
    assert len(client.of(0)) == 3  # created, the events from history, the last event


def test_progress_is_notified_only_without_other_events() -> None:
    rig = Rig()
    client = rig.client()
    selector = client.watch(b"a", progress_notify=True)
    client.watch(b"a")
    (timer,) = rig.timers.set
    assert INTERVAL_S <= timer.delay <= 1.1 * INTERVAL_S
    rig.turn(put(b"a"))
    rig.timers.fire()
    assert len(client.responses) == 4
    rig.turn(put(b"b"))
    rig.timers.fire()
    progress = client.responses[-1]
    assert (progress.watch_id, progress.header.revision, len(progress.events)) == (selector, 3, 0)
    assert len(client.responses) == 5
    client.stream.cancel(selector)
    rig.timers.fire()
    assert not rig.timers.set


def test_compaction_notifies_synced_watchers_of_progress() -> None:
    rig = Rig()
    quick, slow = rig.client(), rig.client(reading=False)
    selector = quick.watch(b"a", progress_notify=True)
    quick.watch(b"a")
    slow.watch(b"b", progress_notify=True)
    rig.turn(put(b"b", bytes(MAX_BACKLOG_BYTES + 1)), put(b"c"))
    sent = slow.sends
    rig.turn(rpc.CompactionRequest(revision=3))
    (notify,) = (timer for timer in rig.timers.set if not timer.delay)
    notify.callback()
    *_, progress = quick.responses
    assert (progress.watch_id, progress.header.revision, len(progress.events)) == (selector, 3, 0)
    assert len(quick.responses) == 3
    assert slow.sends == sent


def test_progress_response_follows_the_events_that_it_covers() -> None:
    rig = Rig()
    for _ in range(3):
        rig.turn(put(b"a"))
    client = rig.client()
    client.watch(b"a", progress_notify=True, start_revision=2)
    client.watch(b"b")
    client.stream.progress()
    rig.timers.fire()
    assert len(client.responses) == 2
    rig.settle([client])
    assert len(client.seen()) == 3
    assert (client.responses[-1].watch_id, client.responses[-1].header.revision) == (-1, 4)
    rig.timers.fire()
    rig.timers.fire()
    assert (client.responses[-1].watch_id, client.responses[-1].header.revision) == (0, 4)


def test_progress_request_without_watches_gets_no_response() -> None:
    client = Rig().client()
    client.stream.progress()
    client.watch(b"a")
    assert len(client.responses) == 1


def test_closed_stream_leaves_no_state() -> None:
    rig = Rig()
    for _ in range(3):
        rig.turn(put(b"a"))
    client, other = rig.client(), rig.client()
    for start in (0, 1, 2, 100):
        client.watch(b"a", start_revision=start, progress_notify=True)
    other.watch(b"a")
    rig.work(1)
    client.stream.close()
    rig.settle([])
    sent = client.sends
    rig.turn(*(put(b"a") for _ in range(100)))
    assert client.sends == sent
    assert (len(rig.hub.streams), rig.hub.watchers, rig.hub.slow_watchers) == (1, 1, 0)
    other.stream.close()
    assert not rig.hub._synced.by_filter
    assert rig.hub.watchers_bytes == 0
    assert not rig.hub._synced._index._exact
    assert not rig.hub._future


def test_watch_without_permission_is_cancelled_with_the_reason() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a")
    remaining = client.watch(b"b", b"\0")
    client.lost[b"a"] = "no more"
    rig.hub.recheck()
    rig.turn(put(b"a"), put(b"b"))
    assert (client.of(0)[-1].canceled, client.of(0)[-1].cancel_reason) == (True, "no more")
    assert client.seen(remaining) == [(3, b"b", b"")]


def rig_with_long_recheck() -> Rig:
    """A recheck reaches further clients only in its second turn."""
    rig = Rig()
    first = rig.client()
    for _ in range(MAX_RECHECKED):
        first.watch(b"other")
    return rig


@pytest.mark.parametrize("start_revision", [0, 2], ids=["synced", "behind"])
def test_a_watch_that_the_recheck_has_not_reached_is_checked_before_its_events(start_revision: int) -> None:
    rig = rig_with_long_recheck()
    rig.turn(put(b"a"))
    denied, permitted = rig.client(), rig.client()
    for client in (denied, denied, permitted):
        client.watch(b"a", start_revision=start_revision)
    denied.lost[b"a"] = "no more"
    rig.hub.recheck()
    assert not any(response.canceled for response in denied.responses)
    rig.turn(put(b"a", b"secret"))
    rig.settle([])
    assert [(response.watch_id, response.cancel_reason) for response in denied.responses[2:]] == [
        (0, "no more"),
        (1, "no more"),
    ]
    assert permitted.seen()[-1] == (3, b"a", b"secret")
    rig.timers.fire()
    assert len(denied.responses) == 4


def test_changes_in_every_turn_keep_no_watch_from_being_checked() -> None:
    rig = rig_with_long_recheck()
    last = rig.client()
    last.watch(b"a")
    last.lost[b"a"] = "no more"
    for _ in range(2):
        rig.hub.recheck()
        rig.timers.fire()
    assert last.responses[-1].canceled


def test_a_change_during_a_recheck_also_concerns_the_watches_that_it_has_passed() -> None:
    rig = Rig()
    client = rig.client()
    for key in [b"a", *[b"other"] * MAX_RECHECKED]:
        client.watch(key)
    rig.hub.recheck()
    client.lost[b"a"] = "no more"
    rig.hub.recheck()
    while rig.timers.set:
        rig.timers.fire()
    assert [response.watch_id for response in client.responses if response.canceled] == [0]


def test_after_a_snapshot_watches_get_the_missed_events_from_its_history() -> None:
    rig = Rig()
    client, future = rig.client(), rig.client()
    client.watch(b"a")
    future.watch(b"a", start_revision=4)
    rig.turn(put(b"a", b"1"))
    rig.hub.hold()
    for value in (b"2", b"3", b"4"):
        rig.store.put(put(b"a", value))  # in the snapshot, not applied by this node
    client.watch(b"b")
    rig.hub.resume()
    rig.settle([client, future])
    rig.turn(put(b"a", b"5"))
    assert client.seen() == [(number + 1, b"a", b"%d" % number) for number in (1, 2, 3, 4, 5)]
    assert future.seen() == client.seen()[2:]


def test_snapshot_without_the_missed_history_cancels_watches_as_compacted() -> None:
    rig = Rig()
    client = rig.client()
    client.watch(b"a")
    rig.hub.hold()
    for value in (b"2", b"3", b"4"):
        rig.store.put(put(b"a", value))
    compact(rig.store, 4)
    rig.hub.resume()
    rig.settle([client])
    assert (client.responses[-1].canceled, client.responses[-1].compact_revision) == (True, 4)
    assert not client.seen()


def test_snapshot_during_a_catch_up_loses_no_event() -> None:
    rig = Rig()
    for number in range(2000):
        rig.turn(put(b"a", b"%d" % number))
    client = rig.client()
    client.watch(b"a", start_revision=1)
    rig.work(3)
    rig.hub.hold()
    rig.work()
    assert rig.hub.slow_watchers == 1
    rig.hub.resume()
    rig.settle([client])
    assert [revision for revision, _, _ in client.seen()] == list(range(2, 2002))


@pytest.mark.slow
def test_cost_of_a_put_depends_only_on_matching_watchers() -> None:
    rig = Rig()
    clients = [rig.client() for _ in range(10)]
    for number in range(10_000):
        clients[number % 10].watch(b"%05d" % number)
    assert rig.hub.watchers == 10_000
    sent = sum(client.sends for client in clients)
    rig.turn(put(b"04711"))
    assert sum(client.sends for client in clients) == sent + 1
