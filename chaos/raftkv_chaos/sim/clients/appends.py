"""Transactions on lists: a transaction reads some keys, and appends to some of them only if they are unchanged.

The values of a list show the order of the writes, so the checker can find cycles of dependencies (raftkv_jepsen.transactions).
"""

from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.recorder import SimRecorder

KEYS = 3


class Appender(Program):
    """Runs transactions. Their requests are in the store's history, the transactions themselves in a separate one."""

    kind = "append"
    lists: SimRecorder
    """The history of the transactions."""
    _appended = 0

    async def act(self) -> None:
        keys = self.rng.sample(range(KEYS), self.rng.randint(1, 2))
        writes = {key: self.number * 100_000 + self._next() for key in keys if self.rng.random() < 0.7}
        steps = [["r", key, None] for key in keys] + [["append", key, value] for key, value in writes.items()]
        process = self.process
        self.lists.note("invoke", process, "txn", steps)
        reads = tuple(("range", {"key": _name(key)}) for key in keys)
        found = await self.do("txn", {"compare": (), "success": reads, "failure": ()})
        if found is None or "responses" not in found:
            self.lists.note("fail", process, "txn", steps)
            return
        rows = [each["kvs"][0] if each["kvs"] else None for each in found["responses"]]
        seen = {key: _numbers(row[1]) if row else [] for key, row in zip(keys, rows, strict=True)}
        done = [["r", key, seen[key]] for key in keys] + [["append", key, value] for key, value in writes.items()]
        if not writes:
            self.lists.note("ok", process, "txn", done)
            return
        compare = tuple((_name(key), "mod", "=", row[3] if row else 0) for key, row in zip(keys, rows, strict=True))
        puts = tuple(("put", {"key": _name(k), "value": ",".join(map(str, [*seen[k], v]))}) for k, v in writes.items())
        written = await self.do("txn", {"compare": compare, "success": puts, "failure": ()})
        if written is None:
            # A rejected transaction did nothing, but recording it as open is also correct.
            self.lists.note("info", process, "txn", steps)
            if process == self.process:
                self._process_number += 1
        elif written.get("succeeded"):
            self.lists.note("ok", process, "txn", done)
        else:
            self.lists.note("fail", process, "txn", steps)

    def _next(self) -> int:
        self._appended += 1
        return self._appended


def _name(key: int) -> str:
    return f"list{key}"


def _numbers(text: str) -> list[int]:
    return [int(each) for each in text.split(",")] if text else []
