"""Lease requests get the same responses as from a real etcd, including error texts and limits."""

from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import comparable
from tests.interop.conformance.keepalives import RawKeepAlive
from tests.interop.conformance.watching import RawWatch

LONG = 100_000
MAX_TTL = 9_000_000_000


def grant(lease_id: int = 0, ttl: int = LONG) -> rpc.LeaseGrantRequest:
    return rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl)


def revoke(lease_id: int) -> rpc.LeaseRevokeRequest:
    return rpc.LeaseRevokeRequest(ID=lease_id)


def time_to_live(lease_id: int, *, keys: bool = True) -> rpc.LeaseTimeToLiveRequest:
    return rpc.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)


def put(key: bytes, lease: int = 0, **options: Any) -> rpc.PutRequest:
    return rpc.PutRequest(key=key, lease=lease, **options)


def txn(*requests: Message, compare: tuple[rpc.Compare, ...] = ()) -> rpc.TxnRequest:
    names = {rpc.PutRequest: "request_put", rpc.RangeRequest: "request_range", rpc.DeleteRangeRequest: "request_delete_range"}
    return rpc.TxnRequest(compare=compare, success=[rpc.RequestOp(**{names[type(r)]: r}) for r in requests])  # type: ignore[arg-type] # one of these


def all_keys() -> rpc.RangeRequest:
    return rpc.RangeRequest(key=b"\0", range_end=b"\0")


GRANTS = [
    grant(1),
    grant(1),
    grant(1, MAX_TTL + 1),
    grant(2, MAX_TTL),
    grant(3, 0),
    grant(4, -5),
    grant(5, 1),
    grant(6, 2),
    grant(7, 3),
    grant(-8),
    grant(-(2**63)),
    grant(2**63 - 1),
    grant(9, MAX_TTL + 1),
    grant(9, 2**63 - 1),
    rpc.LeaseGrantRequest(),
]

KEYS = [
    put(b"a", 99),
    put(b"a", 1),
    put(b"b", 1),
    put(b"c", -8),
    time_to_live(1),
    time_to_live(1, keys=False),
    time_to_live(-8),
    time_to_live(99),
    time_to_live(0),
    put(b"b"),  # detaches the key
    time_to_live(1),
    put(b"a", -8),  # attaches the key to another lease
    time_to_live(1),
    time_to_live(-8),
    put(b"a", ignore_lease=True, value=b"2"),
    put(b"a", -8, ignore_lease=True),
    put(b"d", ignore_lease=True),
    time_to_live(-8),
    txn(put(b"e", 1), put(b"f", 1), put(b"a", 1)),
    txn(put(b"e"), put(b"g", 99)),
    time_to_live(1),
    txn(put(b"h", 1), compare=(rpc.Compare(key=b"e", target=rpc.Compare.LEASE, lease=1),)),
    txn(put(b"h", 1), compare=(rpc.Compare(key=b"e", target=rpc.Compare.LEASE, lease=2),)),
    rpc.DeleteRangeRequest(key=b"e", range_end=b"f"),
    time_to_live(1),
    all_keys(),
]

REVOCATIONS = [
    revoke(99),
    revoke(0),
    revoke(1),
    revoke(1),
    all_keys(),
    time_to_live(1),
    put(b"z", 1),
    revoke(2),  # without keys
    all_keys(),
    grant(1),
    put(b"a", 1),
    revoke(-8),
    all_keys(),
    revoke(-(2**63)),
]


class Server:
    """One of the two servers."""

    def __init__(self, caller: Caller, endpoint: str) -> None:
        self.caller = caller
        self.endpoint = endpoint

    def call(self, request: Message) -> Any:
        """Returns the response without what may differ: remaining times, assigned ids and the order of leases."""
        response = comparable(request, self.caller.call(request))
        if isinstance(response, rpc.LeaseTimeToLiveResponse):
            response.keys.sort()
            if response.TTL > 0:
                assert response.grantedTTL - 10 < response.TTL <= response.grantedTTL
                response.TTL = response.grantedTTL
        if isinstance(response, rpc.LeaseGrantResponse) and isinstance(request, rpc.LeaseGrantRequest) and not request.ID:
            assert response.ID > 0
            response.ID = 0
        if isinstance(response, rpc.LeaseLeasesResponse):
            ids = sorted(status.ID for status in response.leases)
            del response.leases[:]
            response.leases.extend(rpc.LeaseStatus(ID=lease_id) for lease_id in ids)
        return response


@pytest.fixture
def servers(start_cluster: StartCluster) -> list[Server]:
    etcd = start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true"})
    clusters = [etcd, start_cluster(RaftkvCluster)]
    return [Server(cluster.nodes[0].caller, cluster.endpoints[0]) for cluster in clusters]


def compare(servers: list[Server], requests: list[Any]) -> None:
    for number, request in enumerate(requests):
        expected, actual = (server.call(request) for server in servers)
        assert actual == expected, f"request {number}: {type(request).__name__} {request}"


def test_grants_keys_and_revocations_get_the_same_responses(servers: list[Server]) -> None:
    compare(servers, GRANTS)
    compare(servers, KEYS)
    compare(servers, REVOCATIONS)


def test_all_leases_are_listed(servers: list[Server]) -> None:
    compare(servers, [rpc.LeaseLeasesRequest(), grant(5), grant(-3), grant(9), revoke(5), rpc.LeaseLeasesRequest()])


def test_keepalives_get_the_same_responses(servers: list[Server]) -> None:
    def scenario(server: Server) -> list[Any]:
        stream = RawKeepAlive(server.endpoint)
        for lease_id, ttl in ((1, 100), (2, 1), (-3, 60)):
            server.caller.ask(grant(lease_id, ttl))
        seen: list[Any] = [stream.ask(1, 2, -3, 99, 0, 1)]
        server.caller.ask(revoke(1))
        seen.append(stream.ask(1, -3))
        stream.send(-3)
        seen.append(comparable(rpc.LeaseKeepAliveRequest(), stream.take()))  # type: ignore[arg-type] # a response with a header
        stream.send(-3)
        stream.end()
        seen += [isinstance(stream.take(), rpc.LeaseKeepAliveResponse), stream.take()]
        stream.close()
        return seen

    expected, actual = (scenario(server) for server in servers)
    assert actual == expected


def test_an_expired_lease_deletes_its_keys_in_one_revision(servers: list[Server]) -> None:
    def scenario(server: Server) -> list[Any]:
        stream = RawKeepAlive(server.endpoint)
        server.caller.ask(put(b"keep"))
        server.caller.ask(grant(7, 2))
        revision = server.caller.ask(txn(*(put(key, 7) for key in (b"b", b"c", b"a")))).header.revision
        watch = RawWatch(server.endpoint, {})
        watch.create(key=b"\0", range_end=b"\0", start_revision=revision + 1)
        assert watch.take()[0].created
        events = [(event.type, event.kv.key, event.kv.mod_revision) for event in watch.take()[0].events]
        after = [events, stream.ask(7), server.call(all_keys()), server.call(time_to_live(7)), server.call(revoke(7))]
        watch.close()
        stream.close()
        return after

    expected, actual = (scenario(server) for server in servers)
    assert actual == expected
    assert [key for _, key, _ in actual[0]] == [b"a", b"b", b"c"]
    assert isinstance(actual[-1], Failure)
