"""Data that makes the state large, outside of the keys that the checkers follow.

Each of its transactions also writes the small key MARKER, so that the recorded log has every revision.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from random import Random

from raftkv.client import Client
from raftkv.client.transport.method import TXN
from raftkv.errors import RaftKVError
from raftkv.pb import rpc
from raftkv_chaos.live.errors import LiveError
from raftkv_jepsen.verdict import Finding, Validity, Verdict, judged

PREFIX, END = b"!ballast/", b"!ballast0"
"""All other keys are greater."""
MARKER = b"ballast"
VALUE_BYTES = 4096
KEYS_PER_TXN = 127
"""With the marker, the default of --max-txn-ops."""
TXN_BYTES = VALUE_BYTES * KEYS_PER_TXN
WRITERS = 4
TIMEOUT_S = 60.0


def key(number: int) -> bytes:
    """Keys sort as their numbers do."""
    return PREFIX + b"%09d" % number


class Ballast:
    """Writes values that cannot be compressed."""

    def __init__(self, endpoints: Sequence[str], rng: Random) -> None:
        self.written_bytes = 0
        self._endpoints = list(endpoints)
        self._rng = rng
        self._markers = count()
        self._acknowledged: set[int] = set()
        """The first key of each transaction."""

    async def load(self, size: int) -> None:
        """Writes the initial state. Raises LiveError."""
        if errors := await self.write(size):
            raise LiveError(f"cannot write the initial state: {errors[0]}")

    async def write(self, size: int) -> list[RaftKVError]:
        """Writes the first keys, of this size in all, as fast as possible. Returns the errors that ended writers."""
        firsts = iter(range(0, size // VALUE_BYTES, KEYS_PER_TXN))
        async with Client(self._endpoints, timeout=TIMEOUT_S) as client:
            ends = await asyncio.gather(*(self._write_each(client, firsts) for _ in range(WRITERS)))
        return [error for error in ends if error is not None]

    async def _write_each(self, client: Client, firsts: Iterator[int]) -> RaftKVError | None:
        for first in firsts:
            puts = [
                rpc.PutRequest(key=key(first + each), value=self._rng.randbytes(VALUE_BYTES)) for each in range(KEYS_PER_TXN)
            ]
            puts.append(rpc.PutRequest(key=MARKER, value=b"%d" % next(self._markers)))
            self.written_bytes += TXN_BYTES
            try:
                await client.call(TXN, rpc.TxnRequest(success=[rpc.RequestOp(request_put=put) for put in puts]))
            except RaftKVError as error:
                return error
            self._acknowledged.add(first)
        return None

    async def verdict(self, revision: int) -> Verdict:
        """Checks that all nodes have the acknowledged keys, and the same hash of their store at `revision`."""
        expected = len(self._acknowledged) * KEYS_PER_TXN
        findings, hashes = [], {}
        for endpoint in self._endpoints:
            with suppress(RaftKVError):
                async with Client(endpoint, timeout=TIMEOUT_S) as client:
                    found = (await client.range(PREFIX, prefix=True, count_only=True)).count
                    if found < expected:
                        findings.append(Finding("lost write", f"{endpoint} has {found} of {expected} keys of the ballast"))
                    hashes[endpoint] = (await client.hash_kv(revision=revision)).hash
        if len(set(hashes.values())) > 1:
            findings.append(Finding("another state", f"the hashes at revision {revision} differ: {hashes}"))
        if not findings and len(hashes) < len(self._endpoints):
            return Verdict(Validity.UNKNOWN, [Finding("not checked", "a node did not return its hash")])
        return judged(findings, {"keys": expected})
