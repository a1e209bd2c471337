"""A number that many clients can change at the same time.

An addition is a compare-and-swap, so of the clients that try at the same time all but one fail. On raftkv, these then let the server
add, which cannot collide. On etcd they try again, and two pauses keep their number small:

    between rounds of attempts    random, up to twice the time that the addition has taken so far
    before the next addition      the client's `Pace`: it grows if an addition needs a second round, and shrinks otherwise

The first alone would be unfair: the last winner would continue at once, and starve the clients that pause.
"""

import asyncio
from typing import NamedTuple

from raftkv.errors import ArgumentError, PermissionDeniedError, UnimplementedError
from raftkv.pb import kv
from raftkv.pb.update import Change, UpdateRequest
from raftkv.recipes import arguments
from raftkv.recipes.cancellation import warn_if_cancelled
from raftkv.recipes.held import describe
from raftkv.recipes.requests import changed_at, found, get, one, put, txn
from raftkv.recipes.sessions import Sessions

ATTEMPTS_PER_ROUND = 3
"""A failed attempt returns the current number, so the next follows at once. A few clients therefore never pause."""
MAX_BACKOFF_S = 0.5
MAX_PACE_S = 2.0
PACE_GROWTH, PACE_DECAY = 1.3, 0.85
"""Larger steps spread the paces, and so the shares of the clients. Smaller ones leave more collisions."""
PACE_PER_ADDITION = 4
"""A pace shrinks to the time of so many attempts for each addition of others, so it ends with the contention."""


class Pace(NamedTuple):
    """A client's backoff after its last addition to a contended counter."""

    pause_s: float
    """The mean pause before the next one."""
    ended_at: float
    version: int
    """Of the key after it."""


class Counter:
    """A number that many clients can change at the same time; no change is lost.

    The key `name` contains it as decimal text. It is 0 if the key does not exist.

    `add` raises OutcomeUnknownError if a change is in doubt and the server (etcd) has no request ids.
    """

    def __init__(self, sessions: Sessions, name: str | bytes) -> None:
        self.name = arguments.text(name)
        self._calls = sessions.calls
        self._sessions = sessions
        self._key = self.name.encode()

    def __repr__(self) -> str:
        return describe(self, self.name)

    async def get(self) -> int:
        """The current number."""
        return self._number(await self._read())

    async def add(self, amount: int = 1) -> int:
        """Adds a whole number, which may be negative, and returns the sum. On etcd, it pauses while many other clients add."""
        amount = arguments.whole("amount", amount, least=-arguments.MAX_INT64)
        clock, rng = asyncio.get_running_loop().time, self._sessions.rng
        pace = self._pace(clock())
        if pace is not None:
            await asyncio.sleep(pace.ended_at + pace.pause_s * rng.uniform(0.5, 1.5) - clock())
        began, known, attempts = clock(), await self._read(), 0
        while True:
            total = self._number(known) + amount
            unchanged = changed_at(self._key, known.mod_revision if known else 0)
            with warn_if_cancelled(f"{self.name}: add()"):
                response = await self._calls.txn(txn([unchanged], [put(self._key, b"%d" % total)], [get(one(self._key))]))
            attempts += 1
            if response.succeeded:
                self._adapt_pace(pace, began, attempts, known.version + 1 if known else 1)
                return total
            if attempts == 1 and (added := await self._add_in_server(amount)) is not None:
                return added
            known = found(response, 0)
            if attempts % ATTEMPTS_PER_ROUND == 0:
                await asyncio.sleep(rng.uniform(0, min(2 * (clock() - began), MAX_BACKOFF_S)))
                known = await self._read()

    async def _add_in_server(self, amount: int) -> int | None:
        """None: nothing was added. An update takes only 64-bit numbers, and needs permission for more than the key itself."""
        if self._sessions.update is None:
            return None
        request = UpdateRequest(changes=[Change(kind=Change.ADD, key=self._key, amount=amount)])
        try:
            with warn_if_cancelled(f"{self.name}: add()"):
                response = await self._sessions.update(request)
        except (PermissionDeniedError, UnimplementedError) as error:
            if error.executed is not False:
                raise
            return None
        return None if response is None or response.results[0].refused else response.results[0].number

    def _pace(self, now: float) -> Pace | None:
        """Forgets the paces of counters that this client has left alone for twice their pause."""
        paces = self._sessions.by_name(Pace)
        for name in [name for name, pace in paces.items() if now > pace.ended_at + 2 * pace.pause_s]:
            del paces[name]
        return paces.get(self.name)

    def _adapt_pace(self, last: Pace | None, began: float, attempts: int, version: int) -> None:
        now, pause_s = asyncio.get_running_loop().time(), 0.0 if last is None else last.pause_s
        attempt_s = (now - began) / attempts
        if attempts > ATTEMPTS_PER_ROUND:
            pause_s = min(PACE_GROWTH * max(pause_s, now - began), MAX_PACE_S)
        elif last is not None:
            pause_s = min(PACE_DECAY * pause_s, PACE_PER_ADDITION * attempt_s * (version - last.version - 1))
        if pause_s > attempt_s:
            self._sessions.by_name(Pace)[self.name] = Pace(pause_s, now, version)
        else:
            self._sessions.by_name(Pace).pop(self.name, None)

    async def _read(self) -> kv.KeyValue | None:
        kvs = (await self._calls.range(one(self._key))).kvs
        return kvs[0] if kvs else None

    def _number(self, key_value: kv.KeyValue | None) -> int:
        if key_value is None:
            return 0
        try:
            return int(key_value.value)
        except ValueError:
            raise ArgumentError(f"the key {self.name} is no counter: its value is {key_value.value!r}") from None
