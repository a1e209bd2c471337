"""One run of a case on one server: its data, its stopwatch and its checks."""

import os
import reprlib
import resource
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import batched
from pathlib import Path
from random import getrandbits
from typing import Any

from google.protobuf.message import Message

from benchmarks.aged_store import BATCH_OPERATIONS, TIMEOUT_S, WrongAnswerError
from benchmarks.machine import cpu_seconds, wait_until_idle
from raftkv._runtime.clock import SystemClock
from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv.recipes.requests import put, under
from raftkv_chaos.rigs.server_cluster import ServerCluster

DATA = b"data/"
"""The prefix of the keys that a member has from the start."""
VALUE_BYTES = 256
TTL_S = 3600
CLOCK = SystemClock()

type Values = dict[bytes, bytes]
type Case = Callable[[Trial], None]


def random_values(prefix: bytes, count: int, value_bytes: int = VALUE_BYTES) -> Values:
    """Returns sorted keys with values that cannot be compressed."""
    return {b"%b%08d" % (prefix, number): os.urandom(value_bytes) for number in range(count)}


def values_of(kvs: Iterable[Any]) -> Values:
    """Returns the values of key-value pairs by their keys."""
    return {kv.key: kv.value for kv in kvs}


def expect(found: object, expected: object) -> None:
    """Raises WrongAnswerError unless both are equal."""
    if found != expected:
        raise WrongAnswerError(f"the result is {reprlib.repr(found)}, not {reprlib.repr(expected)}")


class Store:
    """A single member with random keys under DATA. Cases prepare and check through it, outside of the measured time."""

    def __init__(self, cluster: ServerCluster, keys: int) -> None:
        self.cluster = cluster
        self.data = random_values(DATA, keys)
        self.first_revision = self.revision() + 1
        self.write(self.data)

    def ask(self, request: Message) -> Any:
        """Returns the response. Raises CallFailedError if the call fails."""
        return self.cluster.nodes[0].caller.ask(request, timeout_s=TIMEOUT_S)

    def revision(self) -> int:
        """Returns the current revision."""
        return int(self.ask(rpc.RangeRequest(key=DATA)).header.revision)

    def read(self, prefix: bytes) -> Values:
        """Returns the keys of a prefix."""
        return values_of(self.ask(under(prefix)).kvs)

    def write(self, values: Mapping[bytes, bytes], lease: int = 0) -> None:
        """Puts keys in a few transactions."""
        for batch in batched(values.items(), BATCH_OPERATIONS, strict=False):
            self.ask(rpc.TxnRequest(success=[put(key, value, lease) for key, value in batch]))

    def lease(self, values: Mapping[bytes, bytes] | None = None) -> int:
        """Returns a new lease with these keys."""
        lease = int(self.ask(rpc.LeaseGrantRequest(TTL=TTL_S)).ID)
        self.write(values or {}, lease)
        return lease

    def granted_ttl(self, lease: int) -> int:
        """Returns 0 if the lease does not exist."""
        return int(self.ask(rpc.LeaseTimeToLiveRequest(ID=lease)).grantedTTL)

    def roles(self, user: str) -> list[str]:
        """Returns the roles of a user."""
        return list(self.ask(rpc.AuthUserGetRequest(name=user)).roles)

    @contextmanager
    def old_versions(self) -> Iterator[int]:
        """Writes all keys under DATA again, and yields the revision that the block must compact."""
        self.write(self.data)
        revision = self.revision()
        yield revision
        refused = self.cluster.nodes[0].caller.call(rpc.RangeRequest(key=DATA, revision=revision - 1))
        expect(getattr(refused, "code", Code.OK), Code.OUT_OF_RANGE)

    @contextmanager
    def fragmented(self) -> Iterator[None]:
        """Compacts an old version of each key under DATA. The block must keep the keys."""
        with self.old_versions() as revision:
            self.ask(rpc.CompactionRequest(revision=revision, physical=True))
        yield
        expect(self.read(DATA), self.data)

    def expect_snapshot(self, size: int) -> None:
        """Raises WrongAnswerError if a snapshot of this size cannot have all values."""
        if size < len(self.data) * VALUE_BYTES:
            raise WrongAnswerError(f"a snapshot of {size} bytes cannot have all values")


@dataclass(kw_only=True)
class Trial:
    """The argument of a case."""

    endpoint: str
    pid: int
    directory: Path
    """Empty, and deleted after the trial."""
    size: int
    """In the unit of the feature."""
    repeats: int
    """How often a case repeats a short operation."""
    member: Store | None = None
    """None on ZooKeeper."""
    prefix: bytes = field(default_factory=lambda: b"/%08x/" % getrandbits(32))
    """No other trial uses it."""
    cpu_ms: float = 0.0
    wall_ms: float = 0.0

    def __post_init__(self) -> None:
        self._first_revision = self.member.revision() if self.member else 0

    @property
    def store(self) -> Store:
        assert self.member
        return self.member

    @property
    def name(self) -> str:
        """A name under `prefix`, for a recipe."""
        return f"{self.prefix.decode()}name"

    def values(self, count: int, value_bytes: int = VALUE_BYTES) -> Values:
        """Returns new keys under `prefix`."""
        return random_values(self.prefix, count, value_bytes)

    def written(self, count: int, value_bytes: int = VALUE_BYTES) -> Values:
        """Writes new keys under `prefix`, and returns them."""
        values = self.values(count, value_bytes)
        self.store.write(values)
        return values

    def transactions(self) -> list[Values]:
        """Returns the new keys of several transactions, `size` for each."""
        return [random_values(b"%b%d/" % (self.prefix, number), self.size) for number in range(max(1, self.repeats // 5))]

    @contextmanager
    def timed(self, operations: int = 1) -> Iterator[None]:
        """Measures the block, and divides by `operations`. The server's CPU time counts until it is idle again."""
        if self.member is None or self.member.revision() != self._first_revision:  # the case has prepared keys
            wait_until_idle([self.pid])
        server_s, client_s, began = cpu_seconds(self.pid), _client_seconds(), CLOCK.now()
        yield
        self.wall_ms = (CLOCK.now() - began) * 1000 / operations
        client_s = _client_seconds() - client_s
        wait_until_idle([self.pid])
        self.cpu_ms = (client_s + cpu_seconds(self.pid) - server_s) * 1000 / operations


def _client_seconds() -> float:
    """Returns the CPU time of this process and of its children that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
