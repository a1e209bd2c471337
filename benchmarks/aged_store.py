"""Stores that have been in use for long, and the requests that `old_store` measures on them.

    large values    few keys, each written twice with 50 kB
    many versions   keys that were written 45 times, as Kubernetes renews the leases of its nodes
    after churn     100 keys among many that were created, deleted and compacted

Every operation checks its answer, so that a target cannot be fast by being wrong.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random
from typing import Any

import grpc
from google.protobuf.message import Message

from raftkv._runtime.clock import SystemClock
from raftkv.pb import rpc
from raftkv.recipes.requests import put
from raftkv_chaos.rigs.calls import CHANNEL_OPTIONS, Caller

PREFIX, PREFIX_END = b"old/", b"old0"
PAGE_KEYS = 50
TRANSACTIONS = 100
TTL_S = 4
TTL_BYTES_PER_S = 10_000_000
"""The TTL grows with the values that are written before it ends."""
BATCH_BYTES = 1_000_000
BATCH_OPERATIONS = 100
TIMEOUT_S = 120.0
CLOCK = SystemClock()


class WrongAnswerError(Exception):
    """A response does not have what the store holds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """The current contents and the history of a store."""

    keys: int
    versions: int
    value_bytes: int
    deleted: int = 0
    """Keys between the others that were deleted and compacted."""


SHAPES: dict[str, Callable[[int], Shape]] = {
    "large values": lambda size: Shape(keys=size, versions=2, value_bytes=50_000),
    "many versions": lambda size: Shape(keys=2 * size, versions=45, value_bytes=256),
    "after churn": lambda size: Shape(keys=100, versions=2, value_bytes=256, deleted=100 * size),
}
"""The shape of each store at a size N."""


class AgedStore:
    """A client of one member. An operation returns the size of its answer in keys, events or bytes."""

    def __init__(self, caller: Caller, shape: Shape) -> None:
        self._caller = caller
        self._shape = shape
        self._channel = grpc.insecure_channel(caller.endpoint, options=CHANNEL_OPTIONS)
        self._rng = Random(1)
        self._spacing = shape.deleted // shape.keys + 1
        self._keys = [_key(number * self._spacing) for number in range(shape.keys)]
        self._first_revision = 0
        """The first revision that is not compacted."""
        self._old_revision = 0
        """The revision at which every key had half of its versions."""
        self._expiry_revision = 0
        self._half = shape.keys // 2
        self._half_deleted = False

    def close(self) -> None:
        """Closes the connection of the streams."""
        self._channel.close()

    def fill(self) -> None:
        """Gives the store its history. The values are random, so they cannot be compressed."""
        if self._shape.deleted:
            self._churn()
        self._first_revision = self._revision() + 1
        for version in range(1, self._shape.versions + 1):
            self._write([put(key, self._value(), 0) for key in self._keys])
            if version == self._shape.versions // 2:
                self._old_revision = self._revision()

    # --- reads ----------------------------------------------------------------------------------------------------------

    def get(self) -> int:
        """Reads a random key."""
        return _expect(len(self._ask(rpc.RangeRequest(key=self._rng.choice(self._keys))).kvs), 1)

    def list_all(self) -> int:
        """Reads all keys with one request."""
        return _expect(len(self._range().kvs), len(self._keys))

    def list_in_pages(self) -> int:
        """Reads all keys at the revision of the first page, with a put after each page, as Kubernetes does."""
        page = self._range(limit=PAGE_KEYS)
        revision, found = page.header.revision, len(page.kvs)
        while page.more:
            self._ask(rpc.PutRequest(key=b"other"))
            page = self._range(page.kvs[-1].key + b"\0", limit=PAGE_KEYS, revision=revision)
            found += len(page.kvs)
        return _expect(found, len(self._keys))

    def count(self) -> int:
        """Counts all keys. The answer is one number."""
        _expect(self._range(count_only=True).count, len(self._keys))
        return 1

    def list_old_revision(self) -> int:
        """Reads all keys as they were when they had half of their versions."""
        found = self._range(revision=self._old_revision).kvs
        return _expect(sum(kv.version == self._shape.versions // 2 for kv in found), len(self._keys))

    def catch_up(self, *, prev_kv: bool = False) -> int:
        """Watches from the first revision until all versions have arrived."""
        return self._watch(self._first_revision, len(self._keys) * self._shape.versions, prev_kv=prev_kv)

    def checksum(self) -> int:
        """Hashes all versions, as each member does for the check after a compaction. Returns their number."""
        self._ask(rpc.HashKVRequest())
        return len(self._keys) * self._shape.versions

    def backup(self, file_format: str) -> int:
        """Reads a backup. etcd ignores the format."""
        call: Any = self._channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", None, rpc.SnapshotResponse.FromString)
        responses = call(b"", timeout=TIMEOUT_S, metadata=(("raftkv-snapshot-format", file_format),))
        size = sum(len(response.blob) for response in responses)
        if size < len(self._keys) * self._shape.versions * self._shape.value_bytes:
            raise WrongAnswerError(f"a backup of {size} bytes cannot have all versions")
        return size

    # --- writes ---------------------------------------------------------------------------------------------------------

    def transactions(self) -> int:
        """Each compares a random key, overwrites it, and reads it with the next nine keys."""
        for _ in range(TRANSACTIONS):
            key = self._rng.choice(self._keys[:-9])
            exists = rpc.Compare(key=key, target=rpc.Compare.VERSION, result=rpc.Compare.GREATER, version=0)
            read = rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=PREFIX_END, limit=10))
            response = self._ask(rpc.TxnRequest(compare=[exists], success=[put(key, self._value(), 0), read]))
            _expect(sum(len(each.response_range.kvs) for each in response.responses), 10)
        return 10

    def prepare_delete(self) -> None:
        """Writes the keys again that `delete_range` has deleted."""
        if self._half_deleted:
            self._write([put(key, self._value(), 0) for key in self._keys[: self._half]])

    def delete_range(self) -> int:
        """Deletes the first half of the keys."""
        self._half_deleted = True
        return _expect(self._ask(rpc.DeleteRangeRequest(key=PREFIX, range_end=self._keys[self._half])).deleted, self._half)

    def prepare_expiry(self) -> None:
        """Attaches each key of the second half to a lease of its own, and returns shortly before the first lease expires."""
        keys = self._keys[self._half :]
        leases = range(1, len(keys) + 1)
        ttl_s = TTL_S + len(keys) * self._shape.value_bytes // TTL_BYTES_PER_S
        expires_at = CLOCK.now() + ttl_s
        for call in [self._caller.future(rpc.LeaseGrantRequest(ID=lease, TTL=ttl_s)) for lease in leases]:
            call.result()
        self._write([put(key, self._value(), lease) for key, lease in zip(keys, leases, strict=True)])
        self._expiry_revision = self._revision() + 1
        if CLOCK.now() > expires_at:
            raise WrongAnswerError("leases expired before all keys were attached: the machine is too busy")
        time.sleep(max(0.0, expires_at - 0.1 - CLOCK.now()))

    def expire(self) -> int:
        """Watches until these keys have expired."""
        return self._watch(self._expiry_revision, len(self._keys) - self._half)

    # --- requests -------------------------------------------------------------------------------------------------------

    def _churn(self) -> None:
        kept = set(self._keys)
        passing = [key for number in range(self._shape.deleted + len(kept)) if (key := _key(number)) not in kept]
        for keys in _batches(passing, 10 * BATCH_OPERATIONS):
            self._write([put(key, self._value(), 0) for key in keys])
            self._ask(rpc.DeleteRangeRequest(key=keys[0], range_end=keys[-1] + b"\0"))
        revision = self._ask(rpc.PutRequest(key=b"other")).header.revision
        self._ask(rpc.CompactionRequest(revision=revision, physical=True))

    def _write(self, operations: list[rpc.RequestOp]) -> None:
        for batch in _batches(operations, min(BATCH_OPERATIONS, BATCH_BYTES // self._shape.value_bytes)):
            self._ask(rpc.TxnRequest(success=batch))

    def _watch(self, start_revision: int, events: int, *, prev_kv: bool = False) -> int:
        seen = 0
        create = rpc.WatchCreateRequest(key=PREFIX, range_end=PREFIX_END, start_revision=start_revision, prev_kv=prev_kv)
        with watch_stream(self._channel, create) as responses:
            for response in responses:
                seen += len(response.events)
                if seen >= events or response.canceled:
                    break
        return _expect(seen, events)

    def _range(self, key: bytes = PREFIX, **options: Any) -> Any:
        return self._ask(rpc.RangeRequest(key=key, range_end=PREFIX_END, **options))

    def _revision(self) -> int:
        return int(self._ask(rpc.RangeRequest(key=b"other")).header.revision)

    def _ask(self, request: Message) -> Any:
        return self._caller.ask(request, timeout_s=TIMEOUT_S)

    def _value(self) -> bytes:
        return self._rng.randbytes(self._shape.value_bytes)


@contextmanager
def watch_stream(channel: grpc.Channel, create: rpc.WatchCreateRequest) -> Iterator[Iterator[rpc.WatchResponse]]:
    """Yields the responses of a watch on a stream of its own."""
    call: Any = channel.stream_stream("/etcdserverpb.Watch/Watch", None, rpc.WatchResponse.FromString)
    responses = call(iter([rpc.WatchRequest(create_request=create).SerializeToString()]), timeout=TIMEOUT_S)
    try:
        yield responses
    finally:
        responses.cancel()


def _key(number: int) -> bytes:
    return b"%b%08d" % (PREFIX, number)


def _batches(items: Sequence[Any], size: int) -> Iterator[Sequence[Any]]:
    return (items[first : first + size] for first in range(0, len(items), size))


def _expect(found: int, expected: int) -> int:
    if found != expected:
        raise WrongAnswerError(f"the answer has {found} items, not {expected}")
    return found
