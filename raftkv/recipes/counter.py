"""A number that many clients can change at the same time."""

from raftkv.errors import ArgumentError
from raftkv.pb import kv
from raftkv.recipes import arguments
from raftkv.recipes.cancellation import warn_if_cancelled
from raftkv.recipes.held import describe
from raftkv.recipes.requests import changed_at, found, get, one, put, txn
from raftkv.recipes.sessions import Sessions


class Counter:
    """A number that many clients can change at the same time; no change is lost.

    The key `name` contains it as decimal text. It is 0 if the key does not exist.

    `add` raises OutcomeUnknownError if a change is in doubt and the server (etcd) has no request ids.
    """

    def __init__(self, sessions: Sessions, name: str | bytes) -> None:
        self.name = arguments.text(name)
        self._calls = sessions.calls
        self._key = self.name.encode()

    def __repr__(self) -> str:
        return describe(self, self.name)

    async def get(self) -> int:
        """The current number."""
        response = await self._calls.range(one(self._key))
        return self._number(response.kvs[0]) if response.kvs else 0

    async def add(self, amount: int = 1) -> int:
        """Adds a whole number, which may be negative, and returns the sum."""
        amount = arguments.whole("amount", amount, least=-arguments.MAX_INT64)
        kvs = (await self._calls.range(one(self._key))).kvs
        known = kvs[0] if kvs else None
        while True:
            total = (self._number(known) if known else 0) + amount
            unchanged = changed_at(self._key, known.mod_revision if known else 0)
            with warn_if_cancelled(f"{self.name}: add()"):
                response = await self._calls.txn(txn([unchanged], [put(self._key, b"%d" % total)], [get(one(self._key))]))
            if response.succeeded:
                return total
            known = found(response, 0)

    def _number(self, key_value: kv.KeyValue) -> int:
        try:
            return int(key_value.value)
        except ValueError:
            raise ArgumentError(f"the key {self.name} is no counter: its value is {key_value.value!r}") from None
