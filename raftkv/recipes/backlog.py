"""Finds the item of a queue that a worker should claim, at a cost that grows neither with the claims nor with the workers.

**Many claims**, such as those of items that wait for a retry. If as many claims as items sort before a name, no item there is
available. So a search reads only a window after a *mark*, a name that an earlier search has passed, and counts the keys before it.

    items    a b c d e f g h       the mark e: four items and four claims before it, so g is the first available item
    claims   a b c d e f

**Many workers.** They would all claim the first item, and all but one would fail. So a worker that has lost a claim takes a
*ticket*, and skips one available item for each older ticket. Its claim deletes the ticket, which keeps the choices of the
others valid. The workers claim in parallel, and still get the first items.

Marks and tickets only choose an item. The comparisons of the claim (`delivery`) ensure that one worker gets it.
"""

from collections.abc import Sequence
from itertools import batched, pairwise
from math import ceil
from typing import NamedTuple

from raftkv.errors import QuotaExceededError
from raftkv.pb import kv, rpc
from raftkv.recipes.protocol import UnaryKV
from raftkv.recipes.queue_keys import ITEM, QueueKeys, name_of
from raftkv.recipes.requests import created_at, found, get, one, prefix_end, put, txn, under

LOOK_AHEAD = 8
"""The keys that a window has in addition to those that the last search has needed."""
MARK_EVERY = 32
"""The number of claims between two marks."""
FAN_OUT = 10
"""The parts into which one request of a search divides the marks."""
REMEMBERED_QUEUES = 64
"""For each client."""


class Window(NamedTuple):
    """The first items and claims from a mark on, without values."""

    items: Sequence[kv.KeyValue]
    claimed: int
    """The number of items at its beginning that are claimed."""
    available: list[int]
    """Positions in `items`: one for each older ticket, and one more."""
    is_enough: bool
    """Whether a larger window would add nothing to `available`."""
    claims_before: int
    skips_items: bool
    """Whether an item before the mark may be available."""
    tickets: int


class Backlog:
    """One client's hints for searching a queue. They may be outdated, and several tasks may search at the same time."""

    def __init__(self, keys: QueueKeys) -> None:
        self.contended = False
        """Whether its workers take tickets."""
        self._keys = keys
        self._marks = [b""]
        self._last_mark = 0
        self._size = LOOK_AHEAD

    def keep_in(self, backlogs: dict[str, Backlog], name: str) -> None:
        """Makes it the newest of a client's backlogs, unless it knows no more than a new one."""
        backlogs.pop(name, None)
        if self.contended or len(self._marks) > 1 or self._size > LOOK_AHEAD:
            backlogs[name] = self
        if len(backlogs) > REMEMBERED_QUEUES:
            del backlogs[next(iter(backlogs))]

    async def take_ticket(self, calls: UnaryKV, key: bytes, lease: int) -> int:
        """Returns the revision of the ticket; 0: a quota has no room for it. Idempotent."""
        try:
            response = await calls.txn(txn([created_at(key, 0)], [put(key, b"", lease)], [get(one(key))]))
        except QuotaExceededError:
            return 0
        earlier = None if response.succeeded else found(response, 0)
        return response.header.revision if earlier is None else earlier.create_revision

    async def choose(self, calls: UnaryKV, ticket: int = 0) -> kv.KeyValue | None:
        """Returns the item to claim, without its value; None: no item is available."""
        marks, at, size = self._marks, self._last_mark, self._size
        may_advance = True
        while True:
            window = await self._read(calls, marks[at], size, ticket)
            if window.skips_items:
                candidates = range(at)
            elif window.is_enough:
                break
            elif may_advance and not window.available and at + 1 < len(marks):
                candidates = range(at, len(marks))
            else:
                size *= 4
                continue
            at = await self._search(calls, marks, candidates)
            may_advance, size = False, max(size, MARK_EVERY + LOOK_AHEAD)
        self._remember(marks, at, window)
        if ticket or not window.available:
            self.contended = window.tickets > 1 and bool(window.available)
        return window.items[window.available[-1]] if window.available else None

    async def _search(self, calls: UnaryKV, marks: list[bytes], candidates: range) -> int:
        """Returns the position of the first mark that is followed by unequal numbers of items and claims, or else of the last one."""
        while len(candidates) > 1:
            step = ceil(len(candidates) / FAN_OUT)
            starts = candidates[::step]
            reads = [count for first, end in pairwise(starts) for count in self._counts(marks[first], marks[end])]
            counts = [each.response_range.count for each in (await calls.txn(txn([], map(get, reads)))).responses]
            part = next(
                (part for part, (items, claims) in enumerate(batched(counts, 2, strict=True)) if items != claims),
                len(starts) - 1,
            )
            candidates = candidates[part * step :][:step]
        return candidates[0]

    def _counts(self, first: bytes, end: bytes) -> list[rpc.RangeRequest]:
        """Counts the items and the claims between two names."""
        folders = self._keys.items, self._keys.claims
        return [rpc.RangeRequest(key=each + first, range_end=each + end, count_only=True) for each in folders]

    async def _read(self, calls: UnaryKV, mark: bytes, size: int, ticket: int) -> Window:
        folders = self._keys.items, self._keys.claims
        reads = [rpc.RangeRequest(key=each + mark, range_end=prefix_end(each), limit=size, keys_only=True) for each in folders]
        if mark:
            reads += self._counts(b"", mark)
        if ticket:
            reads.append(under(self._keys.tickets, keys_only=True))
            reads[-1].max_create_revision = ticket
        items, claims, *others = (each.response_range for each in (await calls.txn(txn([], map(get, reads)))).responses)
        items_before, claims_before = (others[0].count, others[1].count) if mark else (0, 0)
        wanted = max(1, len(others[-1].kvs)) if ticket else 1
        claimed, available = self._compare(items.kvs, claims, wanted)
        is_enough = len(available) == wanted or not (items.more or claims.more)
        tickets = others[-1].count if ticket else 0
        return Window(items.kvs, claimed, available, is_enough, claims_before, items_before != claims_before, tickets)

    def _compare(self, items: Sequence[kv.KeyValue], claims: rpc.RangeResponse, wanted: int) -> tuple[int, list[int]]:
        """Returns `claimed` and `available` of a window."""
        names = [each.key.removeprefix(self._keys.claims) for each in claims.kvs]
        taken, claimed, available = set(names), 0, []
        for position, item in enumerate(items):
            name = item.key.removeprefix(self._keys.items)
            if name in taken:
                if claimed == position and names[position] == name:  # no mark may follow a claim whose item was deleted
                    claimed += 1
            elif claims.more and name > names[-1]:
                break
            elif ITEM.fullmatch(name):
                available.append(position)
                if len(available) == wanted:
                    break
        return claimed, available

    def _remember(self, marks: list[bytes], at: int, window: Window) -> None:
        """Replaces the marks among the claims that the window has passed."""
        earlier = marks[: at + 1]
        if 2 * window.claims_before < at * MARK_EVERY:  # most claims between them have ended
            earlier = earlier[::2]
        passed = [name_of(window.items[position].key) for position in range(MARK_EVERY, window.claimed, MARK_EVERY)]
        last = name_of(window.items[window.claimed - 1].key) if window.claimed else marks[at]
        self._marks = [*earlier, *passed, *(mark for mark in marks[at + 1 :] if mark > last)]
        self._last_mark = len(earlier) + len(passed) - 1
        needed = (window.available[-1] if window.available else len(window.items)) - len(passed) * MARK_EVERY
        self._size = LOOK_AHEAD + needed + needed // 4
