"""The limit for the unread responses of all streams together."""

import pytest

from raftkv.pb import rpc
from raftkv.server.watch.backlog_limit import BacklogLimit
from raftkv.server.watch.hub import MAX_IDLE_POLLS
from tests.server.watch.rig import Rig, WatchingClient

LIMIT = 1_000_000
VALUE = bytes(20_000)
"""Three of these are within the backlog limit of one stream."""


def put(key: bytes, value: bytes = b"") -> rpc.PutRequest:
    return rpc.PutRequest(key=key, value=value)


def small_rig() -> Rig:
    rig = Rig()
    rig.hub.backlog_limit = BacklogLimit(LIMIT)
    return rig


def slow_clients(rig: Rig, count: int) -> list[WatchingClient]:
    clients = [rig.client() for _ in range(count)]
    for client in clients:
        client.watch(b"a", b"z")
        client.reading = False
    return clients


def backlog_bytes(clients: list[WatchingClient]) -> int:
    return sum(client.backlog for client in clients)


def test_unread_responses_of_all_streams_are_limited() -> None:
    rig = small_rig()
    slow = slow_clients(rig, 200)
    for number in range(10):
        rig.turn(put(b"a", VALUE), put(b"b%d" % number))
        rig.work()
    assert LIMIT < backlog_bytes(slow) < LIMIT * 1.2  # and not 200 times 64 KiB
    for _ in range(20):
        for client in slow:
            client.read()
        rig.timers.fire()
        rig.work()
    rig.settle(slow)
    assert all(len(client.seen()) == 20 for client in slow)
    assert not any(client.abandoned for client in slow)


def test_streams_that_read_get_events_while_others_exceed_the_limit() -> None:
    rig = small_rig()
    quick = rig.client()
    quick.watch(b"a", b"z")
    slow = slow_clients(rig, 60)
    rig.turn(put(b"a", VALUE))
    assert rig.hub.backlog_limit.exceeded
    rig.turn(put(b"b"))
    assert [key for _, key, _ in quick.seen()] == [b"a"]
    for client in slow[:12]:
        client.read()
    rig.timers.fire()
    rig.work()
    assert [key for _, key, _ in quick.seen()] == [b"a", b"b"]
    assert slow[0].seen() == quick.seen()


def test_streams_with_the_largest_backlogs_end_if_nothing_is_read() -> None:
    rig = small_rig()
    quick = rig.client()
    quick.watch(b"a", b"z")
    worst = slow_clients(rig, 1)[0]
    for _ in range(5):
        worst.watch(b"a", b"z")
    slow = slow_clients(rig, 52)
    rig.turn(put(b"a", VALUE))
    assert rig.hub.backlog_limit.exceeded
    rig.turn(put(b"b"))
    for _ in range(MAX_IDLE_POLLS - 1):
        rig.timers.fire()
    ended = [worst.abandoned]
    rig.timers.fire()
    rig.work()
    assert [key for _, key, _ in quick.seen()] == [b"a", b"b"]
    assert [*ended, worst.abandoned] == [False, True]
    open_clients = [client for client in slow if not client.abandoned]
    assert rig.hub.abandoned_streams == 1 + len(slow) - len(open_clients) <= 5
    rig.settle(open_clients)
    assert all(client.seen() == quick.seen() for client in open_clients)


@pytest.mark.interpreted
def test_backlogs_are_rarely_counted_while_clients_read() -> None:
    rig = small_rig()
    clients = [rig.client() for _ in range(10)]
    for client in clients:
        client.watch(b"a")
    counts = 0
    count = rig.hub.backlog_limit.count

    def counted() -> None:
        nonlocal counts
        counts += 1
        count()

    rig.hub.backlog_limit.count = counted  # type: ignore[method-assign] # a spy
    for _ in range(50):
        rig.turn(put(b"a", VALUE))
    assert counts == 50 * 10 * len(VALUE) // LIMIT
    assert not rig.hub.backlog_limit.exceeded


def test_closed_stream_no_longer_counts_for_the_limit() -> None:
    rig = small_rig()
    slow = slow_clients(rig, 60)
    rig.turn(put(b"a", VALUE))
    for client in slow:
        client.stream.close()
    rig.hub.backlog_limit.count()
    assert rig.hub.backlog_limit.backlog_bytes == 0
    assert rig.hub.backlog_limit.largest() == []
