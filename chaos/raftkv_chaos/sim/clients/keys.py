"""Clients that read and write keys: put, delete, compare-and-set, transactions, all kinds of reads, and compaction."""

from raftkv.errors import DuplicateKeyError, RaftKVError
from raftkv_chaos.sim.checks.translation import Fields
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.neighbours import draw_range, is_in_range, numbered_key
from raftkv_chaos.sim.clients.program import Program

PREFIX = "k"
PREFIX_END = "l"


class KeyClient(Program):
    """Sends random requests, one at a time."""

    kind = "keys"
    seen = 1
    """The revision of the last read."""
    _has_conflict = False
    """Whether the current request puts a key that it also deletes."""

    async def act(self) -> None:
        choices = (
            (30, self._put),
            (14, self._read),
            (8, self._list),
            (14, self._compare_and_set),
            (10, self._transaction),
            (4, self._delete_and_put),
            (4, self._delete),
            (4, self._delete_range),
            (6, self._read_stale),
            (4, self._read_past),
            (2, self._compact),
        )
        (act,) = self.rng.choices([act for _, act in choices], [weight for weight, _ in choices])
        await act()

    def key(self) -> str:
        """Returns a random key of a small set."""
        return numbered_key(PREFIX, self.rng.randrange(self.traffic.keys))

    def _short_range(self) -> Fields:
        key, range_end = draw_range(self.rng, PREFIX, self.traffic.keys)
        return {"key": key, "range_end": range_end} if range_end else {"key": key}

    def _range(self) -> Fields:
        return self._short_range() if self.rng.random() < 0.4 else {"key": PREFIX, "range_end": PREFIX_END}

    async def _put(self) -> None:
        await self.do("put", {"key": self.key(), "value": self.unique()}, previous=self.rng.random() < 0.3)

    async def _read(self) -> None:
        self._remember(await self.do("range", {"key": self.key()}))

    async def _list(self) -> None:
        limit = {"limit": 2} if self.rng.random() < 0.2 else {}
        self._remember(await self.do("range", {**self._range(), **limit}))

    def _remember(self, result: Fields | None) -> None:
        if result is not None and "revision" in result:
            self.seen = result["revision"]

    async def _compare_and_set(self) -> None:
        key = self.key()
        found = await self.do("range", {"key": key})
        if found is None or "kvs" not in found:
            return
        mod = found["kvs"][0][3] if found["kvs"] else 0
        put, read = ("put", {"key": key, "value": self.unique()}), ("range", {"key": key})
        compare = (key, "mod", "=", mod) if self.rng.random() < 0.7 else self._comparison()
        await self.do("txn", {"compare": (compare,), "success": (put,), "failure": (read,)})

    def _comparison(self) -> tuple[object, ...]:
        """Returns one of any kind, about one key or a range."""
        rng = self.rng
        operands = {"value": self.unique(), "version": rng.randint(0, 6), "lease": rng.randint(0, 1)}
        target = rng.choice((*operands, "create", "mod"))
        condition = target, rng.choice(("=", "!=", "<", ">")), operands.get(target, self.seen - rng.randrange(8))
        key, *range_end = (self.key(),) if rng.random() < 0.4 else self._range().values()
        return (key, *condition, *range_end)

    async def _transaction(self) -> None:
        keys = [numbered_key(PREFIX, number) for number in range(self.traffic.keys)]
        chosen = self.rng.sample(keys, min(len(keys), self.rng.randint(1, 3)))
        first = chosen[0]
        success = tuple(("put", {"key": key, "value": self.unique()}) for key in chosen)
        inner = ("txn", {"compare": (self._comparison(),), "success": (("range", {"key": first}),), "failure": ()})
        reads = (("range", self._range()),)
        drop = (("delete", {"key": first}),) if self.rng.random() < 0.3 else reads
        compare = tuple(self._comparison() for _ in range(self.rng.choice((1, 1, 2))))
        steps = reads + success + ((inner,) if self.rng.random() < 0.3 else ())
        await self.do("txn", {"compare": compare, "success": steps, "failure": drop})

    async def _delete_and_put(self) -> None:
        """The transaction must be rejected if and only if the key is in one of the deleted ranges. It is usually at an edge."""
        ranges = [self._short_range() for _ in range(self.rng.randint(1, 2))]
        first = ranges[0]["key"]
        behind = ranges[0].get("range_end", first + "\0")
        key = self.rng.choice((first.removesuffix("\0"), behind.removesuffix("\0"), behind, behind, self.key()))
        steps = [("delete", each) for each in ranges]
        steps += [("put", {"key": key, "value": self.unique()}), ("range", self._range())]
        self._has_conflict = any(is_in_range(key, each["key"], each.get("range_end", "")) for each in ranges)
        response = await self.do("txn", {"compare": (), "success": tuple(steps), "failure": ()})
        if response is not None and self._has_conflict:
            raise ViolationError("duplicate key", f"a transaction has deleted {ranges} and put {key!r}")
        self._has_conflict = False

    def record_error(self, f: str, error: RaftKVError) -> None:
        super().record_error(f, error)
        if isinstance(error, DuplicateKeyError) and not self._has_conflict:
            raise ViolationError("duplicate key", f"a transaction of {self.process} was rejected, but changes no key twice")

    async def _delete(self) -> None:
        await self.do("delete", {"key": self.key()}, previous=self.rng.random() < 0.3)

    async def _delete_range(self) -> None:
        await self.do("delete", self._range())

    async def _read_stale(self) -> None:
        if self.rng.random() < 0.5:
            await self.do("range", {"key": PREFIX, "range_end": PREFIX_END, "serializable": True})
        else:
            await self.do("range", {"key": self.key()}, staleness_s=self.rng.choice((0.05, 0.2, 1.0)))

    async def _read_past(self) -> None:
        await self.do("range", {**self._range(), "revision": max(1, self.seen - self.rng.randrange(8))})

    async def _compact(self) -> None:
        await self.do("compact", {"revision": max(1, self.seen - self.rng.randrange(4))})
