"""Compares the store with a real etcd 3.5.1 where the documentation leaves the result open.

Requests that crash etcd 3.5.1 are left out (an unknown sort target, an unknown alarm).
"""

from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.errors import Code, RequestError
from raftkv.pb import rpc
from raftkv.pb.rpc import Compare, RangeRequest
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.state.mvcc.checks import check_delete_range, check_put, check_range, check_txn
from raftkv_chaos.rigs.calls import Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.requests import delete, get, new_store, put, run, txn
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster


@pytest.fixture
def etcd(start_cluster: StartCluster) -> ServerCluster:
    """An etcd node that does not sync its disk, for comparing responses."""
    return start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true"})


KEYS = (b"a", b"b", b"c", b"d", b"e")


def negative_revisions() -> Iterator[Any]:
    """A range treats them as the newest revision, a transaction as compacted ones; -1 only after the first compaction."""
    for _ in range(2):
        yield get(b"a", revision=-5)
        yield txn(get(b"a", revision=-1))
        yield txn(get(b"a", revision=-2))
        yield txn(put(b"a"), get(b"a", revision=-1))
        yield put(b"a")
        for revision in (-1, 0, 0, 1, 99):
            yield compact(revision)


def orders_and_limits() -> Iterator[Any]:
    for number, key in enumerate(KEYS):
        yield put(key, b"v%d" % (9 - number))
    yield put(b"a", b"new")
    for limit in (-1, 0, 1, 2, 4, 5, 6):
        for target in range(5):
            # etcd does not define the order of equal versions; with so few rows it keeps the key order.
            for order in range(3):
                yield get(b"a", b"z", limit=limit, sort_target=target, sort_order=order)
        for bound in (-4, 4, 7):
            yield get(b"a", b"z", limit=limit, min_mod_revision=bound)
            yield get(b"a", b"z", limit=limit, max_create_revision=bound, sort_target=RangeRequest.VALUE, keys_only=True)
        yield get(b"a", b"z", limit=limit, count_only=True)
        yield get(b"a", b"z", limit=limit, revision=4)
    yield from (get(*bounds) for bounds in ((b"\0", b"\0"), (b"c", b"\0"), (b"z", b"a"), (b"a", b"a"), (b"", b"a")))


def compares() -> Iterator[Any]:
    yield put(b"a", b"5")
    yield put(b"a", b"6")
    yield put(b"b", b"")
    for key, end in ((b"missing", b""), (b"a", b""), (b"b", b""), (b"a", b"z"), (b"x", b"\0")):
        for target in range(6):
            for result in range(5):
                for value in ({}, {"version": 2}, {"value": b"6"}, {"mod_revision": 3}):
                    yield txn(compare=[compare(key, end, target, result, **value)], failure=[get(key)])


def nested_transactions() -> Iterator[Any]:
    yield put(b"a", b"1")
    yield txn(get(b"a"), txn(put(b"n", b"1"), txn()), get(b"n"), delete(b"x"), delete(b"a", prev_kv=True))
    yield txn(delete(b"x"))
    yield txn(txn(get(b"n")))
    yield txn(txn(delete(b"x")), delete(b"x"), put(b"y", b"1"), txn(delete(b"x")), get(b"\0", b"\0"))
    yield txn(put(b"c"), txn(put(b"d", b"then"), compare=[compare(b"c", b"", 0, 0)], failure=[put(b"d", b"else")]))


def changes_of_one_key() -> Iterator[Any]:
    """Which changes count as duplicates, and the resulting key."""
    q = put(b"q", b"1", prev_kv=True)
    for request in (
        txn(q, q),
        txn(q, delete(b"q")),
        txn(delete(b"q"), q),
        txn(delete(b"a", b"z"), q),
        txn(delete(b"a", b"\0"), q),
        txn(q, delete(b"a", b"\0")),
        txn(delete(b"\0", b"\0"), q, get(b"\0", b"\0")),
        txn(delete(b"z", b"a"), q),
        txn(txn(q), txn(delete(b"q", prev_kv=True))),
        txn(txn(delete(b"q")), txn(q)),
        txn(txn(q), delete(b"q")),
        txn(txn(delete(b"q")), q),
        txn(txn(q), txn(q)),
        txn(txn(q, failure=[q])),
        txn(txn(q, failure=[delete(b"q")])),
        txn(txn(delete(b"q"), failure=[q])),
        txn(txn(q), txn(failure=[q])),
    ):
        yield request
        yield get(b"\0", b"\0")


def refusals() -> Iterator[Any]:
    yield put(b"a", b"1")
    yield put(b"l", lease=77)
    yield put(b"l", lease=77, ignore_value=True)
    yield txn(put(b"l", lease=77, ignore_value=True))
    yield txn(get(b"a", revision=1000), put(b"l", lease=77))
    yield txn(put(b"b"), get(b"a", revision=1000))
    yield txn(put(b"b"), get(b"a", revision=3))
    yield put(b"a", b"x", ignore_value=True)
    yield put(b"a", ignore_lease=True, lease=3)
    yield put(b"x", ignore_value=True)
    yield put(b"a", ignore_value=True)
    yield put(b"a", b"2", ignore_lease=True)
    yield from (put(b""), delete(b""), delete(b"", b"\0"), get(b""), txn(put(b"")), txn(failure=[get(b"")]))
    yield rpc.TxnRequest(success=[rpc.RequestOp()])
    yield rpc.TxnRequest(failure=[rpc.RequestOp()])
    yield txn(compare=[rpc.Compare()])
    yield txn(*[get(b"a")] * 128)
    yield txn(*[get(b"a")] * 129)
    yield txn(txn(*[get(b"a")] * 127))
    yield txn(txn(*[get(b"a")] * 128))
    yield get(b"a", revision=2)


def compaction() -> Iterator[Any]:
    for value in (b"1", b"2", b"3"):
        yield put(b"a", value)
    yield delete(b"a")
    yield put(b"b", b"1")
    for revision in (3, 3, 5, 99, 6):
        yield compact(revision)
        for at in range(2, 8):
            yield get(b"a", b"c", revision=at)
            yield txn(get(b"a", revision=at))


def compact(revision: int) -> rpc.CompactionRequest:
    return rpc.CompactionRequest(revision=revision, physical=True)


def compare(key: bytes, end: bytes, target: Any, result: Any, **value: Any) -> Compare:
    return Compare(key=key, range_end=end, target=target, result=result, **value)


def ask_store(store: MvccStore, request: Any) -> Any:
    try:
        match request:
            case rpc.RangeRequest():
                check_range(request)
            case rpc.PutRequest():
                check_put(request)
            case rpc.DeleteRangeRequest():
                check_delete_range(request)
            case rpc.TxnRequest():
                check_txn(request)
        return run(store, request)
    except RequestError as error:
        return Failure(Code(error.code), str(error))


def ask_etcd(etcd: ServerCluster, request: Any) -> Any:
    answer = etcd.nodes[0].caller.call(request)
    if not isinstance(answer, Failure):
        answer.header.CopyFrom(rpc.ResponseHeader(revision=answer.header.revision))
    return answer


def assert_equal_answers(etcd: ServerCluster, requests: Iterator[Any]) -> None:
    store = new_store()
    for request in requests:
        assert ask_store(store, request) == ask_etcd(etcd, request), request


def test_negative_revisions(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, negative_revisions())


@pytest.mark.slow
def test_orders_and_limits(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, orders_and_limits())


@pytest.mark.slow
def test_compares(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, compares())


def test_nested_transactions(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, nested_transactions())


def test_changes_of_one_key(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, changes_of_one_key())


def test_refusals(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, refusals())


def test_compaction(etcd: ServerCluster) -> None:
    assert_equal_answers(etcd, compaction())
