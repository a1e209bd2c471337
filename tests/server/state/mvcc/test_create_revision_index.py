"""Reads the oldest and the newest key of a range from an index, and compares with a store that sorts each time."""

from random import Random
from typing import Any

import pytest

from raftkv.pb import rpc
from raftkv.server.state.mvcc import MvccStore, create_revision_index, ranges
from raftkv.server.state.mvcc.create_revision_index import CreateRevisionIndex, CreateRevisionIndexes
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import delete, get, new_store, op, put, run
from tests.campaigns import campaign

CREATE = rpc.RangeRequest.CREATE
ASCEND, DESCEND = rpc.RangeRequest.ASCEND, rpc.RangeRequest.DESCEND


def store() -> MvccStore:
    return new_store(Overlay(MemoryEngine()))


def sorting_store() -> MvccStore:
    """A store without indexes by create revision."""
    made = store()
    made._index.by_create_revision = None
    return made


def oldest(key: bytes, end: bytes, **options: Any) -> rpc.RangeRequest:
    return get(key, end, limit=1, sort_order=ASCEND, sort_target=CREATE, **options)


def youngest(key: bytes, end: bytes, **options: Any) -> rpc.RangeRequest:
    return get(key, end, limit=1, sort_order=DESCEND, sort_target=CREATE, **options)


class Requests:
    """Every kind of request for a few keys."""

    def __init__(self, seed: int) -> None:
        self.dice = Random(seed)

    def key(self) -> bytes:
        return b"%c%d" % (self.dice.choice(b"abc"), self.dice.randrange(8))

    def range(self) -> rpc.RangeRequest:
        dice = self.dice
        key, end = dice.choice([(b"a", b"b"), (b"b", b"c"), (b"a", b"\0"), (b"a3", b"b5"), (b"x", b"y")])
        options = {
            name: dice.choice([dice.randrange(60), -1]) if dice.random() < 0.2 else 0
            for name in ("min_create_revision", "max_create_revision", "min_mod_revision", "max_mod_revision")
        }
        return get(
            key,
            end,
            limit=dice.choice([1, 1, 2, 5, 0]),
            sort_order=dice.choice([ASCEND, DESCEND, rpc.RangeRequest.NONE]),
            sort_target=dice.choice([CREATE, CREATE, CREATE, rpc.RangeRequest.MOD]),
            keys_only=dice.random() < 0.2,
            **options,
        )

    def change(self) -> Any:
        if self.dice.random() < 0.6:
            return put(self.key(), b"%d" % self.dice.randrange(100))
        end = self.dice.choice([b"", b"", b"c"])
        return delete(self.key(), end)

    def any(self) -> Any:
        kind = self.dice.randrange(4)
        if kind == 0:
            return self.change()
        if kind == 1:
            return self.range()
        written: set[bytes] = set()
        operations = []
        for _ in range(self.dice.randrange(1, 6)):
            request = self.change() if self.dice.random() < 0.5 else self.range()
            if isinstance(request, rpc.PutRequest):
                if request.key in written:
                    continue
                written.add(request.key)
            operations.append(op(request))
        return rpc.TxnRequest(success=operations)


@pytest.mark.parametrize("seed", range(campaign(8, 20)))
def test_index_returns_the_same_as_sorting(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranges, "MIN_KEYS", 1)
    monkeypatch.setattr(ranges, "MAX_STAGED", 3)
    monkeypatch.setattr(create_revision_index, "MAX_RANGES", 3)
    monkeypatch.setattr(create_revision_index, "MAX_KEYS", 12)
    requests, ordered, plain = Requests(seed), store(), sorting_store()
    for _ in range(300):
        request = requests.any()
        assert run(ordered, request) == run(plain, request), request
    assert ordered._index.by_create_revision


@pytest.mark.interpreted
def test_large_range_is_read_once_for_repeated_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    waiting = store()
    for number in range(100):
        run(waiting, put(b"lock/%d" % (number * 7919 % 100), b""))
    first = run(waiting, oldest(b"lock/", b"lock0"))
    assert [kv.key for kv in first.kvs] == [b"lock/0"]
    monkeypatch.setattr(waiting._state, "scan", None)  # a scan would fail
    assert run(waiting, oldest(b"lock/", b"lock0")) == first
    enter = rpc.TxnRequest(success=[op(put(b"lock/me", b"")), op(oldest(b"lock/", b"lock0"))])
    assert run(waiting, enter).responses[1].response_range.kvs[0].key == b"lock/0"
    before_me = run(waiting, youngest(b"lock/", b"lock0", max_create_revision=waiting.revision - 1))
    assert (before_me.kvs[0].create_revision, before_me.count, before_me.more) == (101, 101, True)
    run(waiting, delete(b"lock/0"))
    assert run(waiting, oldest(b"lock/", b"lock0")).kvs[0].create_revision == 3


def test_small_ranges_are_not_indexed() -> None:
    made = store()
    for number in range(create_revision_index.MIN_KEYS - 1):
        run(made, put(b"%02d" % number, b""))
    run(made, oldest(b"0", b"9"))
    assert not made._index.by_create_revision


def test_number_of_indexes_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(create_revision_index, "MAX_KEYS", 100)
    orders = CreateRevisionIndexes()
    for number in range(create_revision_index.MAX_RANGES + 5):
        orders.add(CreateRevisionIndex(b"%d" % number, None))
    assert len(orders) == create_revision_index.MAX_RANGES
    for number in range(create_revision_index.MAX_KEYS + 1):
        orders.update(b"x%d" % number, number + 2)
    assert not orders


def test_keys_of_one_create_revision_are_in_key_order() -> None:
    order = CreateRevisionIndex(b"", None)
    for key in (b"c", b"a", b"b"):
        order.update(key, 5)
    order.update(b"z", 4)
    assert order.oldest(5, 9, ()) == (5, b"a")
    assert order.newest(0, 9, {b"a"}) == (5, b"b")
    order.update(b"a", 0)
    order.update(b"b", 7)
    assert order.newest(0, 9, ()) == (7, b"b")
    assert order.oldest(5, 9, ()) == (5, b"c")
    assert order.count(5, 6) == 1
