"""Finds work that grows faster than a queue or table of the server.

Each scenario runs on a new node with N and with 10 N entries. The result is the CPU time of the node's event loop for one entry, in
each phase. It stays about the same if the work is linear, and approaches ten times as much if it is quadratic. Needs Linux.
"""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable
from itertools import count, islice
from pathlib import Path

import click
from google.protobuf.message import Message

from raftkv.pb import election, lock, quota, rendezvous, rpc, update
from raftkv.recipes.requests import get, put, txn
from raftkv.recipes.waiters import FRONT, Waiters
from raftkv.server.http2 import frames, hpack
from raftkv.wire import MessageReader, frame_message
from raftkv_chaos.rigs.raftkv import RaftkvCluster

SUSPICIOUS_RATIO = 2.5
PHASE_TIMEOUT_S = 90.0
CONCURRENT_CALLS = 100
METHODS = {
    method.input_type.full_name: method
    for module in (rpc, lock, election, quota, rendezvous, update)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in reversed(service.methods)
}
"""The first method that takes each request."""


class Connection:
    """A client that only counts responses, so that it costs less than the node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._ids = count(1, 2)
        self._messages: dict[int, MessageReader] = {}
        writer.write(frames.PREFACE)
        self.set_window(frames.MAX_WINDOW)
        writer.write(frames.window_update(0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW))

    def set_window(self, size: int) -> None:
        """Sets the window of all streams."""
        self._writer.write(frames.settings([(frames.SettingId.INITIAL_WINDOW_SIZE, size)]))

    def start(self, request: Message, *metadata: tuple[str, str]) -> int:
        """Starts a call, and returns its stream."""
        method, stream = METHODS[request.DESCRIPTOR.full_name], next(self._ids)
        path = f"/{method.containing_service.full_name}/{method.name}"
        head = {":method": "POST", ":scheme": "http", ":path": path, "content-type": "application/grpc", "te": "trailers"}
        self._writer.write(frames.frame(frames.HEADERS, frames.END_HEADERS, stream, hpack.encode((*head.items(), *metadata))))
        self.send(stream, [request], 0 if method.client_streaming else frames.END_STREAM)
        return stream

    def send(self, stream: int, requests: Iterable[Message], flags: int = 0) -> None:
        """Sends requests on a stream."""
        messages = (frame_message(request.SerializeToString()) for request in requests)
        self._writer.writelines(frames.frame(frames.DATA, flags, stream, message) for message in messages)

    async def receive(self, messages: int, *, errors: bool = False) -> None:
        """Waits for this number of responses. `errors`: whether calls are expected to fail."""
        while messages > 0:
            head, flags, stream = frames.HEADER.unpack(await self._reader.readexactly(frames.HEADER_SIZE))
            kind, payload = head & 0xFF, await self._reader.readexactly(head >> 8)
            if kind == frames.DATA:
                messages -= len(self._messages.setdefault(stream, MessageReader(1 << 30)).feed(payload))
            elif kind == frames.GOAWAY or (
                kind == frames.HEADERS and flags & frames.END_STREAM and stream not in self._messages
            ):
                if not errors:
                    raise click.ClickException(f"a call failed: {payload!r}")
                messages -= 1

    async def call(self, requests: Iterable[Message], concurrent: int = CONCURRENT_CALLS) -> None:
        """Sends each request in a call of its own, and waits for its first response."""
        remaining = iter(requests)
        while started := [self.start(request) for request in islice(remaining, concurrent)]:
            await self.receive(len(started))

    async def cancel(self, streams: Iterable[int]) -> None:
        """Cancels calls, and waits until the node has read that."""
        self._writer.writelines(frames.rst_stream(stream, frames.ErrorCode.CANCEL) for stream in streams)
        await self.call([rpc.StatusRequest()])


Phases = AsyncIterator[str]
"""Yields the name of each phase at its end."""
Scenario = Callable[[Connection, range], Phases]


def key(number: int) -> bytes:
    """Keys in no order."""
    return b"k/%08x" % (number * 2654435761 % 2**32)


async def _pending_calls(node: Connection, entries: range) -> Phases:
    await node.call((rpc.PutRequest(key=key(each), value=bytes(100)) for each in entries), len(entries))
    yield "writes"
    await node.call((rpc.RangeRequest(key=key(each)) for each in entries), len(entries))
    yield "reads"
    await node.call((rpc.RangeRequest(key=b"k/", range_end=b"k0", limit=5) for _ in entries), len(entries))
    yield "lists"
    node.set_window(0)
    for each in entries:
        node.start(rpc.RangeRequest(key=key(each), serializable=True))
    node.set_window(frames.MAX_WINDOW)
    await node.receive(len(entries))
    yield "unread responses"
    for each in entries:
        node.start(rpc.WatchRequest(), ("grpc-timeout", f"{1000 + each}m"))
    await node.receive(len(entries), errors=True)
    yield "deadlines"


async def _keys(node: Connection, entries: range) -> Phases:
    for each in entries:
        node.start(rpc.PutRequest(key=key(each)), ("raftkv-request-id", f"{each:032x}-1"))
    await node.receive(len(entries))
    yield "request ids"
    await node.call(rpc.PutRequest(key=b"one") for _ in entries)
    yield "versions"
    await node.call(rpc.RangeRequest(key=b"one", revision=len(entries) + each) for each in entries)
    yield "past reads"
    await node.call(rpc.DeleteRangeRequest(key=key(each), range_end=key(each) + b"z") for each in entries)
    yield "delete"
    await node.call(rpc.RangeRequest(key=b"k/", range_end=b"p", limit=1) for _ in entries)
    yield "list after deletions"
    await node.call([rpc.CompactionRequest(revision=3 * len(entries), physical=True)])
    yield "compact"


async def _queue(node: Connection, entries: range) -> Phases:
    for name, kind in (("push", update.Change.PUSH), ("pop", update.Change.POP)):
        await node.call(update.UpdateRequest(changes=[update.Change(kind=kind, key=b"q")]) for _ in entries)
        yield name


async def _leases(node: Connection, entries: range) -> Phases:
    await node.call(rpc.LeaseGrantRequest(ID=each, TTL=200) for each in entries)
    yield "grant"
    await node.call(rpc.PutRequest(key=key(each), lease=1) for each in entries)
    yield "keys of one lease"
    streams = [node.start(rpc.LeaseKeepAliveRequest(ID=each), ("raftkv-disconnect-grace-ms", "100000")) for each in entries]
    await node.receive(len(entries))
    yield "streams"
    node.send(streams[0], (rpc.LeaseKeepAliveRequest(ID=each) for each in entries))
    await node.receive(len(entries))
    yield "renew on one stream"
    await node.cancel(streams)
    yield "cancel"
    await node.call(rpc.LeaseRevokeRequest(ID=each) for each in entries)
    yield "revoke"


async def _watches(node: Connection, entries: range) -> Phases:
    shapes: dict[str, Callable[[int], rpc.WatchCreateRequest]] = {
        "ranges": lambda each: rpc.WatchCreateRequest(key=key(each), range_end=key(each) + b"z", watch_id=each),
        "one range": lambda each: rpc.WatchCreateRequest(key=b"a", range_end=b"b", watch_id=each),
        "future": lambda each: rpc.WatchCreateRequest(key=b"f", start_revision=10**9 + each, watch_id=each),
    }
    for shape, create in shapes.items():
        streams = [node.start(rpc.WatchRequest(create_request=create(each))) for each in entries]
        await node.receive(len(entries))
        yield f"{shape}: streams"
        await node.call(rpc.PutRequest(key=b"other") for _ in entries)
        yield f"{shape}: other writes"
        await node.cancel(reversed(streams))
        yield f"{shape}: close"
        stream = node.start(rpc.WatchRequest())
        node.send(stream, (rpc.WatchRequest(create_request=create(each)) for each in entries))
        await node.receive(len(entries))
        yield f"{shape}: on one stream"
        node.send(
            stream, (rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=each)) for each in reversed(entries))
        )
        await node.receive(len(entries))
        yield f"{shape}: cancel"


async def _history(node: Connection, entries: range) -> Phases:
    await node.call(rpc.PutRequest(key=key(each)) for each in entries)
    yield "write"
    for each in entries:
        node.start(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key(each), start_revision=each)))
    await node.receive(2 * len(entries))
    yield "watches catch up"
    for each in entries:
        node.start(rpc.PutRequest(key=key(each)))
    await node.receive(2 * len(entries))
    yield "events"


def _enter(prefix: bytes, number: int) -> rpc.TxnRequest:
    """How a client begins to wait for a lock."""
    return txn([], [put(prefix + b"%x" % number, b"", 0), get(Waiters(prefix).oldest(FRONT))])


async def _locks(node: Connection, entries: range) -> Phases:
    await node.call(rpc.LeaseGrantRequest(ID=each, TTL=200) for each in entries)
    await node.call(lock.LockRequest(name=key(each), lease=each) for each in entries)
    yield "many locks"
    for locks in (1, 20):
        await node.call(_enter(b"%d/%d/" % (locks, each % locks), each) for each in entries)
        yield f"clients wait for {locks}"
    for each in entries:
        node.start(lock.LockRequest(name=b"one", lease=each))
    await node.receive(1)
    for each in entries[:-1]:
        node.start(rpc.LeaseRevokeRequest(ID=each))
        await node.receive(2)
    yield "waiters of one lock"


async def _users(node: Connection, entries: range) -> Phases:
    options = rpc.AuthUserAddRequest().options
    options.no_password = True
    await node.call(rpc.AuthUserAddRequest(name=f"u{each}", options=options) for each in entries)
    await node.call(rpc.AuthRoleAddRequest(name=f"r{each}") for each in entries)
    yield "add"
    await node.call(rpc.AuthUserGrantRoleRequest(user=f"u{each}", role=f"r{each}") for each in entries)
    yield "grant roles"
    await node.call(rpc.AuthRoleDeleteRequest(role=f"r{each}") for each in entries)
    yield "delete roles"


async def _quotas(node: Connection, entries: range) -> Phases:
    tenants = entries[: len(entries) // 10]
    await node.call(quota.SetQuotaRequest(quota=quota.Quota(prefix=key(each), max_keys=9)) for each in tenants)
    yield "set a tenth"
    await node.call(rpc.PutRequest(key=key(each)) for each in entries)
    yield "write"


async def _jobs(node: Connection, entries: range) -> Phases:
    for shape, job, nodes in (("nodes of a job", "job", len(entries)), ("jobs", "job{}", 1)):
        await node.call(rpc.LeaseGrantRequest(ID=each, TTL=200) for each in entries)
        settings = rendezvous.JobSettings(min_nodes=nodes, max_nodes=nodes)
        await node.call(
            rendezvous.JoinRequest(job=job.format(each), node=f"n{each}", incarnation="1", lease=each, settings=settings)
            for each in entries
        )
        yield f"{shape}: join"
        await node.call(rpc.LeaseRevokeRequest(ID=each) for each in entries)
        yield f"{shape}: die"


SCENARIOS: dict[str, Scenario] = {
    each.__name__[1:]: each
    for each in (_pending_calls, _keys, _queue, _leases, _watches, _history, _locks, _users, _quotas, _jobs)
}


async def _phases(scenario: Scenario, size: int, endpoint: str, pid: int) -> dict[str, float]:
    def cpu_us() -> float:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1000

    host, _, port = endpoint.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    costs, before = {}, cpu_us()
    phases = scenario(Connection(reader, writer), range(1, size + 1))
    try:
        while name := await asyncio.wait_for(anext(phases, ""), PHASE_TIMEOUT_S):
            costs[name], before = (cpu_us() - before) / size, cpu_us()
    except (TimeoutError, click.ClickException) as error:
        click.echo(f"stopped with {size} entries after {len(costs)} phases: {error!r}", err=True)
    finally:
        writer.transport.abort()
    return costs


def measure(scenario: Scenario, size: int) -> dict[str, float]:
    """Returns the microseconds for one entry, by phase."""
    options = {"max-concurrent-streams": str(3 * size), "log-level": "error"}
    with tempfile.TemporaryDirectory() as directory, RaftkvCluster(Path(directory), options=options) as cluster:
        return asyncio.run(_phases(scenario, size, cluster.endpoints[0], cluster.nodes[0].process.pid))


@click.command(help=__doc__)
@click.option("--size", type=click.IntRange(50, 1900), default=900, show_default=True, help="N.")
@click.argument("scenarios", nargs=-1, type=click.Choice(list(SCENARIOS)))
def main(size: int, scenarios: tuple[str, ...]) -> None:
    """Prints a line for each phase."""
    click.echo(f"{'microseconds for one entry':<45}{size:>9}{10 * size:>9}")
    for name in scenarios or SCENARIOS:
        small, large = measure(SCENARIOS[name], size), measure(SCENARIOS[name], 10 * size)
        for phase, cost in small.items():
            grown = large.get(phase, float("nan"))
            click.echo(
                f"{name + ': ' + phase:<45}{cost:>9.0f}{grown:>9.0f}{'  grows' if grown > SUSPICIOUS_RATIO * cost else ''}"
            )


if __name__ == "__main__":
    main()
