"""Overwrites, deletes and reads values that members store only once. Like the ballast, they are outside of the checkers' keys."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import NoReturn

from raftkv.client import Client
from raftkv.client.transport.method import TXN
from raftkv.errors import RaftKVError
from raftkv.pb import rpc
from raftkv_chaos.live.ballast import MARKER, PREFIX, TIMEOUT_S
from raftkv_jepsen.verdict import Finding, Validity, Verdict, judged

KEYS = [PREFIX + b"large/%02d" % number for number in range(20)]
SIZES = (0, 1000, 70_000, 100_000, 100_000, 300_000, 1_000_000)
"""0 deletes the key."""
PAUSE_S = 0.1
REQUEST_TIMEOUT_S = 2.0


class LargeValues:
    """One client, so a read must return its last acknowledged write, or one whose outcome is unknown."""

    def __init__(self, endpoints: Sequence[str], rng: Random) -> None:
        self._endpoints = list(endpoints)
        self._rng = rng
        self._acknowledged = dict.fromkeys(KEYS, hash(b""))
        self._unknown: dict[bytes, set[int]] = {key: set() for key in KEYS}
        self._findings: list[Finding] = []
        self._counts: Counter[str] = Counter()

    async def run(self) -> NoReturn:
        """Runs until it is cancelled."""
        async with Client(self._endpoints, timeout=REQUEST_TIMEOUT_S) as client:
            while True:
                with suppress(RaftKVError):
                    await self._write(client, self._rng.choice(KEYS), self._rng.randbytes(self._rng.choice(SIZES)))
                    await self._check(client, self._rng.choice(KEYS))
                await asyncio.sleep(PAUSE_S)

    async def verdict(self) -> Verdict:
        """Reads all keys at each node."""
        for endpoint in self._endpoints:
            try:
                async with Client(endpoint, timeout=TIMEOUT_S) as client:
                    for key in KEYS:
                        await self._check(client, key)
            except RaftKVError as error:
                if not self._findings:
                    return Verdict(Validity.UNKNOWN, [Finding("not checked", f"{endpoint}: {error}")])
        return judged(self._findings, dict(self._counts))

    async def _write(self, client: Client, key: bytes, value: bytes) -> None:
        change = rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value))
        if not value:
            change = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
        self._counts["writes"] += 1
        marker = rpc.PutRequest(key=MARKER, value=b"large %d" % self._counts["writes"])
        try:
            await client.call(TXN, rpc.TxnRequest(success=[change, rpc.RequestOp(request_put=marker)]))
        except BaseException:
            self._unknown[key].add(hash(value))
            raise
        self._acknowledged[key] = hash(value)

    async def _check(self, client: Client, key: bytes) -> None:
        found = await client.get(key)
        value = found.value if found else b""
        self._counts["reads"] += 1
        if hash(value) not in {self._acknowledged[key], *self._unknown[key]}:
            self._findings.append(Finding("wrong value", f"{key.decode()} has {len(value)} bytes that are not its last write"))
