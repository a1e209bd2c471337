"""Only the member that answers builds a response, and only within its limit."""

import asyncio
import tracemalloc

import pytest

from raftkv import errors
from raftkv.pb import rpc
from raftkv.pb.command import RequestId
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.rpc.kv import KVService, Limits
from raftkv.server.rpc.method import Call
from raftkv.server.state.command import DELETE_RANGE, TXN, UPDATE, body
from raftkv.server.state.mvcc import finish, read_view, response_data
from raftkv.server.storage.engine import Table
from raftkv_chaos.rigs import replicas
from raftkv_chaos.rigs.replicas import simulate, until
from raftkv_chaos.rigs.requests import delete, get, put, txn
from tests.server.state.metered import MeteredEngine

KEYS, VALUE = 40, "x" * 100_000
STORED = KEYS * len(VALUE)
EVERYTHING = get(b"k", b"l")
ID = RequestId(client=b"client", sequence=1)


@pytest.fixture(autouse=True)
def metered(monkeypatch):
    monkeypatch.setattr(replicas, "MemoryEngine", MeteredEngine)


async def filled(cluster):
    """Stores the keys on all disks and empties the caches. Returns the leader and the others."""
    leader = await cluster.leader()
    await asyncio.gather(*[leader.put(f"k {number:02}", VALUE) for number in range(KEYS)])
    await asyncio.sleep(1)
    await leader.put("sync", "")
    await cluster.agree()
    for node in cluster.nodes.values():
        node.restart()
    leader = await cluster.leader()
    await asyncio.sleep(1)
    for node in cluster.nodes.values():
        node.engine.measure()
    return leader, [node for node in cluster.nodes.values() if node is not leader]


def propose(node, request, request_id=None):
    command = {rpc.TxnRequest: TXN, rpc.DeleteRangeRequest: DELETE_RANGE, UpdateRequest: UPDATE}[type(request)]
    return node.replica.propose(body(command, request.SerializeToString()), request_id)


async def call(node, request, **limits):
    """Sends a request through the service KV."""
    service = KVService(node.replica, BackendQuota(None, lambda: 0, lambda: None), Limits(**limits), None)
    handler, kind = (
        (service.txn, rpc.TxnResponse) if isinstance(request, rpc.TxnRequest) else (service.range, rpc.RangeResponse)
    )
    response = await handler(request, Call("", body=request.SerializeToString()))
    return kind.FromString(b"".join(response)) if isinstance(response, list) else response


WRITES = {
    "transaction": txn(put(b"new"), *[EVERYTHING] * 3),
    "sorted": txn(put(b"new"), *[get(b"k 00", b"k 09", sort_target=rpc.RangeRequest.MOD)] * 15),
    "delete": delete(b"k", b"l", prev_kv=True),
    "pops": UpdateRequest(changes=[Change(kind=Change.POP, key=b"k")] * KEYS),
}


@pytest.mark.parametrize("name", WRITES)
def test_other_members_read_nothing_for_a_response(name):
    async def scenario(cluster):
        leader, (answering, other) = await filled(cluster)
        response = await propose(answering, WRITES[name])
        await cluster.agree()
        assert response.ByteSize() > STORED
        assert leader.engine.work.bytes == other.engine.work.bytes == 0

    simulate(scenario)


@pytest.mark.parametrize("name", ["transaction", "sorted", "delete"])
def test_with_a_request_id_other_members_stop_when_the_response_is_too_large_to_record(name):
    async def scenario(cluster):
        leader, others = await filled(cluster)
        response = await propose(leader, WRITES[name], ID)
        await cluster.agree()
        assert response.ByteSize() > STORED
        assert all(other.engine.work.bytes < STORED * 0.6 for other in others)
        with pytest.raises(errors.AnswerNotKeptError):
            await propose(others[0], WRITES[name], ID)
        assert others[0].replica.store.revision == response.header.revision

    simulate(scenario)


def test_other_members_hold_no_values_for_a_sort_whose_response_is_too_large_to_record():
    async def scenario(cluster):
        leader, others = await filled(cluster)
        response = await propose(leader, txn(put(b"new"), get(b"k", b"l", sort_target=rpc.RangeRequest.VALUE)), ID)
        await cluster.agree()
        assert response.ByteSize() > STORED
        assert all(other.engine.work.bytes < STORED * 0.6 for other in others)

    simulate(scenario)


def test_a_retry_at_another_member_gets_the_reads_of_the_first_attempt():
    async def scenario(cluster):
        leader, others = await filled(cluster)
        request = txn(put(b"lock/a", b"1"), get(b"lock/", b"lock0"), get(b"k", b"l", keys_only=True, limit=3))
        first = await propose(leader, request, ID)
        await leader.put("lock/b", "2")
        again = await propose(others[0], request, ID)
        assert again.responses == first.responses
        assert [len(each.response_range.kvs) for each in again.responses] == [0, 1, 3]

    simulate(scenario)


def test_a_replay_reads_nothing_for_a_response():
    async def scenario(cluster):
        node, _ = await filled(cluster)
        await propose(node, WRITES["transaction"])
        node.crash()
        node.start()
        assert node.look("new") is None, "the entry must be applied again"
        work = node.engine.measure()
        await until(lambda: node.replica.store.key_count == KEYS + 2)
        assert work.bytes == 0

    simulate(scenario, count=1)


def test_a_read_above_the_limit_is_refused_before_it_is_built(monkeypatch):
    monkeypatch.setattr(response_data, "MAX_UNMEASURED_BYTES", 200_000)

    async def scenario(cluster):
        node, _ = await filled(cluster)
        index = node.replica.machine.applied_index
        tracemalloc.start()
        try:
            with pytest.raises(errors.ResponseTooLargeError, match=r"nothing was changed.*--max-response-bytes"):
                await call(node, txn(*[txn(*[get(b"k 00")] * 60)] * 20))
            assert tracemalloc.get_traced_memory()[1] < 1_000_000
        finally:
            tracemalloc.stop()
        assert node.replica.machine.applied_index == index, "a transaction that only reads needs no entry"

    simulate(scenario, count=1, max_response_bytes=50_000_000)


def test_a_range_is_measured_on_its_own_view_and_refused_before_it_is_built(monkeypatch):
    monkeypatch.setattr(response_data, "MAX_UNMEASURED_BYTES", 0)
    monkeypatch.setattr(read_view, "SLICE_BYTES", len(VALUE))

    async def scenario(cluster):
        node, _ = await filled(cluster)
        size = sum(each.ByteSize() for each in (await call(node, EVERYTHING)).kvs)
        tracemalloc.start()
        try:
            with pytest.raises(errors.RangeTooLargeError):
                await call(node, EVERYTHING, max_range_bytes=size - 1)
            assert tracemalloc.get_traced_memory()[1] < size / 2
        finally:
            tracemalloc.stop()
        pieces = []
        reading = node.replica.store.range(EVERYTHING, pieces, size)
        await node.put("k later", VALUE)
        assert finish(reading).count == len(rpc.RangeResponse.FromString(b"".join(pieces)).kvs) == KEYS

    simulate(scenario, count=1)


def test_the_limit_of_transactions_spares_a_plain_range_and_a_transaction_within_it_is_whole():
    async def scenario(cluster):
        node, _ = await filled(cluster)
        listed = await call(node, EVERYTHING)
        assert len(listed.kvs) == KEYS
        with pytest.raises(errors.ResponseTooLargeError):
            await call(node, txn(EVERYTHING))
        assert (await call(node, txn(get(b"k", b"l", limit=9)))).responses[0].response_range.kvs == listed.kvs[:9]

    simulate(scenario, count=1, max_response_bytes=1_000_000)


@pytest.mark.parametrize("writes", [[], [put(b"new")]])
def test_a_response_in_pieces_has_the_header_of_its_member(writes):
    async def scenario(cluster):
        node, _ = await filled(cluster)
        response = await call(node, txn(*writes, EVERYTHING, txn(EVERYTHING)))
        assert (response.header.member_id, response.header.revision) == (node.node_id, node.replica.store.revision)
        assert response.responses[-2] == response.responses[-1].response_txn.responses[0]
        assert len(response.responses[-2].response_range.kvs) == KEYS

    simulate(scenario, count=1)


@pytest.mark.parametrize("name", WRITES)
def test_a_write_above_the_limit_is_applied_everywhere_and_its_error_says_so(name):
    async def scenario(cluster):
        leader, others = await filled(cluster)
        before = leader.replica.store.revision
        with pytest.raises(errors.AppliedResponseTooLargeError) as raised:
            await propose(leader, WRITES[name])
        await cluster.agree()
        received = errors.error_of_status(raised.value.code, str(raised.value))
        assert (received.revision, received.succeeded) == (before + 1, True)
        live = [dict(node.replica.machine._state.scan(Table.LIVE)) for node in (leader, *others)]
        assert live[0] == live[1] == live[2]
        assert leader.replica.store.revision == before + 1

    simulate(scenario, max_response_bytes=1_000_000)


def test_the_error_names_the_branch_and_differs_if_the_branch_wrote_nothing():
    async def scenario(cluster):
        node, _ = await filled(cluster)
        false = [rpc.Compare(key=b"absent", target=rpc.Compare.VERSION, version=1)]
        with pytest.raises(errors.AppliedResponseTooLargeError) as raised:
            await propose(node, txn(compare=false, failure=[EVERYTHING, put(b"new")]))
        assert not raised.value.succeeded
        with pytest.raises(errors.ResponseTooLargeError):
            await propose(node, txn(put(b"new"), compare=false, failure=[EVERYTHING]))

    simulate(scenario, count=1, max_response_bytes=1_000_000)


def test_concurrent_reads_build_no_more_at_once_than_the_limit_of_one(monkeypatch):
    monkeypatch.setattr(response_data, "MAX_UNMEASURED_BYTES", 200_000)

    async def scenario(cluster):
        node, _ = await filled(cluster)
        reads = [node.replica.store.read_txn(txn(EVERYTHING, EVERYTHING), [], 3 * STORED) for _ in range(8)]
        tracemalloc.start()
        try:
            while reads:
                reads = [read for read in reads if next(read, "done") != "done"]
            assert tracemalloc.get_traced_memory()[1] < 5 * STORED
        finally:
            tracemalloc.stop()

    simulate(scenario, count=1)
