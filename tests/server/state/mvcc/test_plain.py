"""The fast paths of plain puts and simple transactions give the same results as the general ones, byte for byte."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb.command import Command, RequestId
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse
from raftkv.server.encoding.command import CommandHead, parse_head, plain_put_after, plain_txn_after
from raftkv.server.encoding.kv import (
    PlainPut,
    compared_number,
    create_revision_and_version,
    is_plain_get,
    plain_version,
    read_plain_put,
)
from raftkv.server.encoding.txn import DELETE, PlainTxn, read_plain_txn
from raftkv.server.encoding.txn import PUT as PUT_KEY
from raftkv.server.state.command import PUT, TXN, body
from raftkv.server.state.lease import Lessor
from raftkv.server.state.mvcc import MvccStore, finish
from raftkv.server.state.mvcc.checks import check_txn
from raftkv.server.state.mvcc.index import MAX_CREATE_REVISION, MAX_VERSION
from raftkv.server.state.mvcc.response_data import ResponseData
from raftkv.server.state.mvcc.store import WriteResult
from raftkv.server.state.mvcc.write_txn import next_version
from raftkv.server.storage.engine import Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import delete, get, txn
from tests.server.state.mvcc.transactions import NAMES, random_plain_txn

keys = st.one_of(st.binary(min_size=1, max_size=40), st.binary(min_size=120, max_size=140))
values = st.one_of(st.binary(max_size=40), st.binary(min_size=120, max_size=140), st.integers(16_000, 17_000).map(bytes))
revisions = st.integers(1, 1 << 62)
numbers = st.integers(0, (1 << 64) - 1)
leases = st.one_of(st.just(0), st.integers(1, (1 << 63) - 1))


@given(keys, values, revisions, leases)
def test_the_first_version_is_protobufs(key: bytes, value: bytes, revision: int, lease: int) -> None:
    expected = next_version(PutRequest(key=key, value=value, lease=lease), None, revision)
    assert plain_version(key, value, revision, revision, 1, lease=lease) == expected


@given(
    keys, values, st.lists(revisions, min_size=2, max_size=2).map(sorted), st.integers(0, 1 << 62), st.tuples(leases, leases)
)
def test_the_next_version_is_protobufs(
    key: bytes, value: bytes, past: list[int], version: int, leases: tuple[int, int]
) -> None:
    before = KeyValue(
        key=key, create_revision=past[0], mod_revision=past[1], version=1 + version, value=value[:2], lease=leases[0]
    )
    previous = before.SerializeToString()
    expected = next_version(PutRequest(key=key, value=value, lease=leases[1]), previous, past[1] + 1)
    assert plain_version(key, value, past[0], past[1] + 1, version + 2, lease=leases[1]) == expected
    assert create_revision_and_version(previous, key) == (past[0], version + 1)


@pytest.mark.parametrize(("created", "version"), [(2, 1), (2, MAX_VERSION - 1), (MAX_CREATE_REVISION + 1, 1)])
def test_a_put_reads_the_previous_version_only_if_its_numbers_fit_no_stamp(created, version) -> None:
    rows = Overlay(MemoryEngine())
    rows.put(Table.LIVE, b"k", plain_version(b"k", b"old", created, created, version))
    store = MvccStore(rows)
    finish(store.load())
    store.needs_previous, store.revision = False, created
    store.put_many([(b"k", b"1"), (b"other", b"1")])
    store.put_plain(b"k", b"2")
    event = store.put_plain(b"k", b"3")
    assert (event.kv.create_revision, event.kv.version) == (created, version + 3)
    assert (event.previous is None) == ((created, version) == (2, 1))
    assert store.put_plain(b"other", b"2").kv.create_revision == created + 1


@given(keys, values, st.integers(-2, 2) | st.integers(0, (1 << 63) - 1))
def test_a_plain_put_is_read(key: bytes, value: bytes, lease: int) -> None:
    encoded = PutRequest(key=key, value=value, lease=lease).SerializeToString()
    assert read_plain_put(b"before" + encoded, 6) == (None if lease < 0 else (key, value, lease))


@given(
    st.builds(
        RangeRequest,
        key=st.one_of(st.binary(max_size=3), keys),
        range_end=st.sampled_from([b"", b"", b"z"]),
        serializable=st.booleans(),
        keys_only=st.sampled_from([False, False, True]),
        revision=st.sampled_from([0, 0, 1]),
    )
)
def test_a_get_is_plain_if_it_has_only_a_key(request: RangeRequest) -> None:
    asks_more = bool(request.range_end or request.keys_only or request.revision)
    plain = is_plain_get(request.SerializeToString(), request.key)
    assert plain == (not asks_more and 0 < len(request.key) < 128)


def test_plain_gets_are_answered_as_any_other() -> None:
    store = MvccStore(Overlay(MemoryEngine()))
    finish(store.load())
    for key, value in ((b"empty", b""), (b"short", b"value"), (b"long", bytes(20_000))):
        store.put_plain(key, value)
    for key in (b"empty", b"short", b"long", b"absent"):
        response = finish(store.range(RangeRequest(key=key)))
        response.ClearField("header")
        assert store.get_plain(key) == response.SerializeToString()
    assert store.operations.ranges == 8


def parse_plain_put(data):
    head = parse_head(data)
    put = head and plain_put_after(head, data)
    return put and (head, *put)


def parse_plain_txn(data):
    head = parse_head(data)
    txn = head and plain_txn_after(head, data)
    return txn and (head, txn)


def command_of(plain: tuple[CommandHead, bytes, bytes, int]) -> Command:
    head, key, value, lease = plain
    request_id = RequestId(client=head.client, sequence=head.sequence) if head.client else None
    return Command(
        proposer=head.proposer,
        proposal=head.proposal,
        request_id=request_id,
        user=head.user,
        auth_revision=head.auth_revision,
        put=PutRequest(key=key, value=value, lease=lease),
    )


@given(
    st.builds(
        PutRequest,
        key=st.binary(max_size=3),
        value=st.binary(max_size=3),
        lease=st.integers(0, 2),
        prev_kv=st.booleans(),
        ignore_value=st.booleans(),
        ignore_lease=st.booleans(),
    ),
    numbers,
    numbers,
    st.none() | st.builds(RequestId, client=st.binary(max_size=2), sequence=st.integers(0, 2)),
    st.sampled_from(["", "root"]),
)
def test_a_command_is_plain_if_it_has_no_other_fields(
    put: PutRequest, proposer: int, proposal: int, request_id: RequestId | None, user: str
) -> None:
    head = Command(proposer=proposer, proposal=proposal, request_id=request_id, user=user).SerializeToString()
    data = head + body(PUT, put.SerializeToString())
    plain = parse_plain_put(data)
    asks_more = put.prev_kv or put.ignore_value or put.ignore_lease
    incomplete_id = request_id is not None and not (request_id.client and request_id.sequence)
    if plain is None:
        assert asks_more or incomplete_id or not put.key or not proposer or not proposal
    else:
        assert not asks_more
        assert command_of(plain) == Command.FromString(data)


@given(st.binary(min_size=1, max_size=60), st.integers(0, 60))
def test_other_puts_are_parsed_by_protobuf(data: bytes, cut: int) -> None:
    whole = b"\x08\x01\x10\x01" + body(PUT, PutRequest(key=b"key", value=b"value").SerializeToString())
    for damaged in (data, whole[:cut] or b"\0", whole[:cut] + data):
        plain = parse_plain_put(damaged)
        if plain is not None:
            assert command_of(plain) == Command.FromString(damaged)


signed = st.one_of(st.integers(-2, 2), st.integers(-(1 << 63), (1 << 63) - 1))
few = st.sampled_from([False, False, False, True])
compares = st.one_of(
    *[
        st.builds(
            Compare,
            key=st.one_of(st.binary(max_size=2), keys),
            result=st.integers(0, 4),  # 4 is unknown
            target=st.just(target) | st.integers(0, 5),
            range_end=st.sampled_from([b"", b"", b"", b"z"]),
            **{field: value},
        )
        for target, (field, value) in enumerate(
            {
                "version": signed,
                "create_revision": signed,
                "mod_revision": signed,
                "value": st.binary(max_size=2),
                "lease": signed,
            }.items()
        )
    ]
)
operations = st.one_of(
    st.builds(
        RequestOp,
        request_put=st.builds(
            PutRequest, key=st.binary(max_size=2) | keys, value=values, lease=st.integers(-1, 3), prev_kv=few, ignore_lease=few
        ),
    ),
    st.builds(RequestOp, request_range=st.builds(RangeRequest, key=st.binary(max_size=2), serializable=few, keys_only=few)),
    st.builds(RequestOp, request_delete_range=st.builds(DeleteRangeRequest, key=st.binary(max_size=2) | keys, prev_kv=few)),
    st.builds(RequestOp, request_txn=st.builds(TxnRequest)),
    st.builds(RequestOp),
)
branches = st.lists(operations, max_size=1) | st.lists(operations, max_size=2)
puts_only = st.lists(
    st.builds(
        RequestOp,
        request_put=st.builds(PutRequest, key=st.binary(max_size=2) | keys, value=values, lease=st.sampled_from([0, 0, 0, 1])),
    ),
    max_size=5,
)
transactions = st.one_of(
    st.builds(TxnRequest, compare=st.lists(compares, min_size=1, max_size=1), success=branches, failure=branches),
    st.builds(TxnRequest, success=branches | puts_only, failure=st.just([]) | branches),
)


def message_of(plain: PlainTxn | list[PlainPut]) -> TxnRequest:
    """The request as protobuf reads it; a range is serializable or not."""
    if isinstance(plain, list):
        return TxnRequest(success=[RequestOp(request_put=PutRequest(key=key, value=value)) for key, value in plain])
    request = TxnRequest()
    field = ("version", "create_revision", "mod_revision")[plain.target]
    request.compare.add(key=plain.key, target=plain.target, result=plain.result, **{field: plain.number})
    for branch, operation in ((request.success, plain.success), (request.failure, plain.failure)):
        if operation is None:
            continue
        if operation.kind == PUT_KEY:
            branch.add(request_put=PutRequest(key=operation.key, value=operation.value, lease=operation.lease))
        elif operation.kind == DELETE:
            branch.add(request_delete_range=DeleteRangeRequest(key=operation.key))
        else:
            branch.add(request_range=RangeRequest(key=operation.key))
    return request


def is_plain(request: TxnRequest) -> bool:
    """The definition of a plain transaction, on protobuf's message."""
    if not request.compare:
        names = {operation.request_put.key for operation in request.success if not operation.request_put.lease}
        return (
            0 < len(names) == len(request.success)
            and not request.failure
            and all(operation.HasField("request_put") and is_plain_operation(operation) for operation in request.success)
        )
    (compare,) = request.compare
    number = {0: "version", 1: "create_revision", 2: "mod_revision"}.get(compare.target)
    compares_number = number is not None and compare.WhichOneof("target_union") == number and compare.result < 4
    operations = [*request.success, *request.failure]
    return (
        compares_number
        and bool(compare.key)
        and not compare.range_end
        and max(len(request.success), len(request.failure)) == 1
        and all(map(is_plain_operation, operations))
        and any(not operation.HasField("request_range") for operation in operations)
    )


def is_plain_operation(operation: RequestOp) -> bool:
    kind = operation.WhichOneof("request")
    if kind in {None, "request_txn"}:
        return False
    request = getattr(operation, kind)
    options = ("prev_kv", "ignore_lease", "keys_only")
    return bool(request.key) and getattr(request, "lease", 0) >= 0 and not any(getattr(request, name, 0) for name in options)


def without_serializable(request: TxnRequest) -> TxnRequest:
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_range"):
            operation.request_range.ClearField("serializable")
    return request


@given(transactions)
def test_a_plain_transaction_is_read_as_protobuf_reads_it(request: TxnRequest) -> None:
    plain = read_plain_txn(b"before" + request.SerializeToString(), 6)
    assert (plain is not None) == is_plain(request)
    if plain is not None:
        assert message_of(plain) == without_serializable(request)
        check_txn(request)  # the server does not check plain ones


@given(transactions, st.binary(max_size=60), st.integers(0, 200), st.integers(0, 3))
def test_a_damaged_transaction_is_read_as_protobuf_reads_it_or_not_at_all(
    request: TxnRequest, data: bytes, cut: int, skipped: int
) -> None:
    encoded = request.SerializeToString()
    for damaged in (data, encoded[:cut], encoded[:cut] + data, encoded[:cut] + data + encoded[cut + skipped :]):
        plain = read_plain_txn(damaged, 0)
        if plain is not None:
            assert message_of(plain) == without_serializable(TxnRequest.FromString(damaged))


@given(transactions, numbers, numbers, st.sampled_from(["", "", "root"]))
def test_a_command_with_a_plain_transaction_has_no_other_fields(
    request: TxnRequest, proposer: int, proposal: int, user: str
) -> None:
    data = Command(proposer=proposer, proposal=proposal, user=user).SerializeToString() + body(TXN, request.SerializeToString())
    plain = parse_plain_txn(data)
    assert (plain is not None) == (is_plain(request) and bool(proposer) and bool(proposal))
    assert plain is None or plain[0].user == user
    if plain is not None:
        assert (plain[0].proposer, plain[0].proposal) == (proposer, proposal)


@given(keys, st.lists(revisions, min_size=3, max_size=3), leases)
def test_compared_numbers_are_protobufs(key: bytes, past: list[int], lease: int) -> None:
    kv = KeyValue(key=key, create_revision=past[0], mod_revision=past[1], version=past[2], value=b"v", lease=lease)
    targets = (Compare.VERSION, Compare.CREATE, Compare.MOD)
    assert [compared_number(kv.SerializeToString(), key, target) for target in targets] == [past[2], past[0], past[1]]


puts = st.builds(
    PutRequest, key=st.sampled_from(NAMES), value=st.binary(max_size=1), lease=st.integers(0, 1), ignore_value=st.booleans()
)


def random_put(dice: Random, key: bytes) -> PutRequest:
    if dice.random() < 0.6:
        return PutRequest(key=key, value=dice.choice([b"", b"v"]))
    lease = dice.choice([0, 1, 2, 3])  # there is no lease 3
    return PutRequest(
        key=key, lease=lease, prev_kv=dice.random() < 0.5, ignore_value=dice.random() < 0.3, ignore_lease=not lease
    )


def random_txn(dice: Random) -> TxnRequest:
    def branch() -> list[Any]:
        chosen = dice.sample(NAMES, dice.choice([0, 1, 1, 1, 2, 3]))
        if dice.random() < 0.3:
            return [delete(key, dice.choice([b"", b"", b"c"]), prev_kv=dice.random() < 0.5) for key in chosen[:1]]
        return [random_put(dice, key) if dice.random() < 0.9 else get(key) for key in chosen]

    key, end = dice.choice(NAMES), dice.choice([b"", b"", b"", b"d"])
    compare = Compare(key=key, range_end=end, target=Compare.VERSION, version=dice.randrange(2), result=Compare.GREATER)
    return txn(*branch(), failure=branch(), compare=[compare] if dice.random() < 0.6 else [])


class Twin:
    """A store with leases 1 and 2."""

    def __init__(self) -> None:
        self.state = Overlay(MemoryEngine())
        self.lessor = Lessor(self.state)
        self.store = MvccStore(self.state, self.lessor.exists, self.lessor)
        finish(self.store.load())
        for lease in (1, 2):
            self.lessor.grant(lease, 60)

    def outcome(self, work: Any) -> Any:
        """The result or the error, and everything that may have changed."""
        try:
            result = finish(work())
        except Exception as error:  # noqa: BLE001 (compared)
            result = type(error)
        self.store.record_metadata()
        tables = {table: list(self.state.scan(table)) for table in Table}
        counts = [getattr(self.store.operations, name) for name in ("ranges", "puts", "deletes", "txns")]
        return result, tables, counts, self.store.key_count, dict(self.lessor.by_key)


@pytest.mark.parametrize("seed", range(4))
def test_simple_transactions_have_the_same_result_as_general_ones(seed: int) -> None:
    dice = Random(seed)
    fast, general = Twin(), Twin()
    for _ in range(200):
        request = random_txn(dice)
        check_txn(request)
        expected = general.outcome(lambda: general.store._txn(request, ResponseData()))  # noqa: B023
        assert fast.outcome(lambda: fast.store.txn(request)) == expected  # noqa: B023


def run_plain_txn(store: MvccStore, request: TxnRequest) -> Any:
    plain = read_plain_txn(request.SerializeToString(), 0)
    result = None if plain is None else store.txn_plain(plain)
    if result is None:
        return store.txn(request)
    fields, events = result
    response = TxnResponse.FromString(fields)
    response.header.revision = store.revision
    return WriteResult(response, list(events))


@pytest.mark.parametrize("seed", range(4))
def test_plain_transactions_have_the_same_result_as_general_ones(seed: int) -> None:
    dice = Random(seed)
    fast, general = Twin(), Twin()
    for _ in range(300):
        request = random_plain_txn(dice)
        outcome = general.outcome(lambda: general.store._txn(request, ResponseData()))  # noqa: B023
        assert fast.outcome(lambda: run_plain_txn(fast.store, request)) == outcome  # noqa: B023


def test_a_deletion_of_one_key_is_one_like_any_other() -> None:
    dice = Random(1)
    fast, general = Twin(), Twin()
    for _ in range(200):
        key = dice.choice(NAMES)
        if dice.random() < 0.5:
            request = PutRequest(key=key, lease=dice.choice([0, 1]))
            assert fast.outcome(lambda: fast.store.put(request)) == general.outcome(lambda: general.store.put(request))  # noqa: B023
        else:
            doomed = delete(key, prev_kv=dice.random() < 0.5)
            outcome = general.outcome(lambda: general.store._delete_range(doomed, ResponseData()))  # noqa: B023
            assert fast.outcome(lambda: fast.store.delete_range(doomed)) == outcome  # noqa: B023


@given(st.lists(st.builds(RequestOp, request_put=puts), max_size=5), st.integers(0, 5))
def test_puts_are_checked_alike_with_and_without_a_second_branch(success: list[RequestOp], limit: int) -> None:
    outcomes = []
    for request in (TxnRequest(success=success), TxnRequest(success=success, failure=success[:1])):
        try:
            check_txn(request, limit)
            outcomes.append(None)
        except Exception as error:  # noqa: BLE001 (compared)
            outcomes.append(type(error))
    assert outcomes[0] == outcomes[1]
