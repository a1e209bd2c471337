"""Watch streams get the same responses as from a real etcd 3.5.1."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Caller
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.watching import RawWatch

NOPUT, NODELETE = rpc.WatchCreateRequest.NOPUT, rpc.WatchCreateRequest.NODELETE
OPTIONS = {"max-request-bytes": "100000"}
Scenario = Callable[["Server"], Any]


class Server:
    """One of the two servers."""

    def __init__(self, cluster: ServerCluster) -> None:
        self.caller: Caller = cluster.nodes[0].caller
        self.endpoint = cluster.endpoints[0]
        self._streams: list[RawWatch] = []

    def stream(self, **metadata: str) -> RawWatch:
        self._streams.append(RawWatch(self.endpoint, metadata))
        return self._streams[-1]

    def put(self, key: bytes, value: bytes = b"", **options: Any) -> int:
        revision: int = self.caller.ask(rpc.PutRequest(key=key, value=value, **options)).header.revision
        return revision

    def delete(self, key: bytes, range_end: bytes = b"") -> int:
        revision: int = self.caller.ask(rpc.DeleteRangeRequest(key=key, range_end=range_end)).header.revision
        return revision

    def txn(self, *puts: rpc.PutRequest) -> int:
        ops = [rpc.RequestOp(request_put=put) for put in puts]
        revision: int = self.caller.ask(rpc.TxnRequest(success=ops)).header.revision
        return revision

    def close(self) -> None:
        for stream in self._streams:
            stream.close()


@pytest.fixture
def servers(start_cluster: StartCluster) -> Iterator[list[Server]]:
    etcd = start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true", **OPTIONS})
    servers = [Server(etcd), Server(start_cluster(RaftkvCluster, options=OPTIONS))]
    yield servers
    for server in servers:
        server.close()


def compare(servers: list[Server], *scenarios: Scenario) -> None:
    for scenario in scenarios:
        expected, actual = (scenario(server) for server in servers)
        assert actual == expected, scenario.__name__


def live_events(server: Server) -> Any:
    stream = server.stream()
    stream.create(b"live")
    stream.create(b"live", b"livf", prev_kv=True)
    created = stream.take(2)
    server.put(b"live", b"1")
    server.put(b"live", b"2")
    server.delete(b"live")
    events = stream.take(6)
    server.delete(b"live")  # the key does not exist: no event
    server.txn(rpc.PutRequest(key=b"live/2"), rpc.PutRequest(key=b"live/1"), rpc.PutRequest(key=b"other"))
    return created, sorted(events, key=lambda response: (response.header.revision, response.watch_id)), stream.take()


def history(server: Server) -> Any:
    first = server.put(b"history", b"1")
    server.put(b"history", b"2")
    server.txn(rpc.PutRequest(key=b"history/2"), rpc.PutRequest(key=b"history/1"))
    server.delete(b"history", b"historz")
    stream = server.stream()
    stream.create(b"history", start_revision=first)
    one = stream.take(2)
    stream.create(b"history", b"historz", start_revision=first + 1, prev_kv=True)
    two = stream.take(2)
    stream.create(b"history", start_revision=first + 3)
    return one, two, stream.take(2)


def filters(server: Server) -> Any:
    responses = []
    stream = server.stream()
    for chosen in ([NOPUT], [NODELETE], [NOPUT, NODELETE], []):
        stream.create(b"filters", filters=chosen)
        responses += stream.take()
    server.put(b"filters")
    server.delete(b"filters")
    received = stream.events(4)
    return responses, sorted(received, key=lambda response: (response.watch_id, response.header.revision))


def ids_and_errors(server: Server) -> Any:
    stream = server.stream()
    for watch_id in (0, 5, 5, 0, 1, 1, 0, 0, 0, 0, 6):
        stream.create(b"ids", watch_id=watch_id)
    ids = stream.take(11)
    stream.create(b"b", b"a")
    stream.create(b"b", b"b")
    rejected = stream.take(2)
    for response in rejected:  # etcd 3.5.1 does not always return -1; later versions do
        response.ClearField("watch_id")
    stream.cancel(77)
    stream.cancel(5)
    stream.create(b"ids", watch_id=5)
    stream.send(rpc.WatchRequest())
    stream.cancel(5)
    return ids, rejected, stream.take(3)


def ranges(server: Server) -> Any:
    stream = server.stream()
    for key, end in ((b"", b""), (b"", b"\0"), (b"range", b"\0"), (b"range", b"rangf"), (b"\0", b"range")):
        stream.create(key, end)
    created = stream.take(5)
    for key in (b"range", b"zzz", b"\0", b"range/1", b"a"):
        server.put(key)
    received = stream.events(5 + 3 + 2 + 2 + 1)
    return created, sorted(received, key=lambda response: (response.watch_id, response.header.revision))


def compacted(server: Server) -> Any:
    for value in (b"1", b"2", b"3"):
        last = server.put(b"compacted", value)
    server.caller.ask(rpc.CompactionRequest(revision=last - 1))
    stream = server.stream()
    stream.create(b"compacted", start_revision=last - 2)
    cancelled = stream.take(2)
    cancelled[-1].header.ClearField("revision")  # etcd 3.5.1 returns 0
    stream.create(b"compacted", start_revision=last - 1, prev_kv=True)
    served = stream.take(2)
    stream.create(b"compacted")
    return cancelled, served, stream.take()


def future(server: Server) -> Any:
    now = server.put(b"future", b"now")
    stream = server.stream()
    stream.create(b"future", start_revision=now + 3)
    created = stream.take()
    for value in (b"1", b"2", b"3", b"4"):
        server.put(b"future", value)
    return created, stream.take(2)


def fragments(server: Server) -> Any:
    for number in range(8):
        server.put(b"fragments/%d" % number, bytes(90_000))
    first = server.delete(b"nothing") - 7
    server.txn(rpc.PutRequest(key=b"fragments/t", value=b"last"))
    stream = server.stream()
    stream.create(b"fragments/", b"fragments0", start_revision=first, fragment=True)
    (created,) = stream.take()
    parts = stream.events(9)
    return created, [(part.fragment, len(part.events), part.watch_id) for part in parts]


def progress(server: Server) -> Any:
    stream = server.stream()
    stream.create(b"progress")
    stream.take()
    server.put(b"progress")
    received = stream.take()
    server.put(b"elsewhere")
    stream.progress()
    return received, stream.take()


def half_closed(server: Server) -> Any:
    stream = server.stream()
    stream.create(b"listening")
    stream.take()
    stream.half_close()
    server.put(b"listening")
    return stream.take()


def test_streams_get_the_same_responses_as_from_etcd(servers: list[Server]) -> None:
    compare(servers, live_events, history, filters, ids_and_errors, ranges, compacted, future, progress, half_closed)


def test_large_responses_are_split_like_those_of_etcd(servers: list[Server]) -> None:
    compare(servers, fragments)


def test_progress_notifications_are_sent_periodically(start_cluster: StartCluster) -> None:
    etcd = start_cluster(EtcdCluster, options={"experimental-watch-progress-notify-interval": "200ms"})
    raftkv = start_cluster(RaftkvCluster, options={"watch-progress-notify-interval": "200ms"})

    def quiet(server: Server) -> Any:
        stream = server.stream()
        stream.create(b"quiet", progress_notify=True)
        stream.create(b"quiet")
        stream.take(2)
        revision = server.put(b"elsewhere")
        while (response := stream.take()[0]).header.revision < revision:
            pass
        return response

    servers = [Server(etcd), Server(raftkv)]
    compare(servers, quiet)
    for server in servers:
        server.close()


def test_watches_of_random_histories_get_the_same_events(servers: list[Server]) -> None:
    """Compares the events of each watch, however they are distributed over responses."""

    def scenario(server: Server) -> Any:
        rng = Random(7)
        keys = [b"r/%d" % number for number in range(5)]
        stream = server.stream()
        ends: list[tuple[bytes, bool]] = []
        revision = 1
        for _ in range(150):
            kind, key = rng.randrange(8), rng.choice(keys)
            if kind == 0:
                first, end, start = rng.choice(keys), rng.choice((b"", b"\0", b"r0")), max(1, revision - rng.randrange(12))
                filters = rng.choice(([], [NOPUT], [NODELETE]))
                stream.create(first, end, start_revision=start, prev_kv=rng.random() < 0.5, filters=filters)
                ends.append((keys[-1] if end else first, NOPUT in filters))
            elif kind == 1:
                revision = server.delete(key, rng.choice((b"", b"r/3", b"\0")))
            else:
                revision = server.put(key, b"%d" % rng.randrange(100))
        marks = {key: (server.put(key), server.delete(key), server.put(key)) for key in keys}
        return receive_until(stream, [marks[key][1 if no_put else 2] for key, no_put in ends])

    compare(servers, scenario)


def receive_until(stream: RawWatch, last: list[int]) -> dict[int, list[Any]]:
    """Reads until each watch has received its last revision, and returns the events of each."""
    received: dict[int, list[Any]] = {number: [] for number in range(len(last))}
    open_watches = set(received)
    while open_watches:
        (response,) = stream.take()
        received[response.watch_id] += response.events
        if response.events and response.events[-1].kv.mod_revision >= last[response.watch_id]:
            open_watches.discard(response.watch_id)
    return received


def test_streams_that_require_a_leader_end_without_one(start_cluster: StartCluster) -> None:
    options = {"heartbeat-interval": "50", "election-timeout": "500"}
    for target in (EtcdCluster, RaftkvCluster):
        cluster = start_cluster(target, size=3, options=options)
        leader = cluster.leader()
        node = next(node for node in cluster.nodes if node is not leader)
        stream, patient = RawWatch(node.endpoint, {"hasleader": "true"}), RawWatch(node.endpoint)
        for each in (stream, patient):
            each.create(b"a")
            each.take()
        for other in cluster.nodes:
            if other is not node:
                other.kill()
        with pytest.raises(grpc.RpcError) as caught:
            stream.take()
        error: Any = caught.value
        assert (error.code(), error.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        assert patient.call.is_active()
        stream.close()
        patient.close()
