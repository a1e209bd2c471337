"""The keys of a semaphore, and their values.

    name/line/694d7e-5   {"limit":4,"count":1,"slots":[],"label":"eval","first":true}        a waiting client
    name/held/694d81-3   {"limit":4,"count":2,"slots":[0,1],"label":"train","first":true}    a hold of two slots,
    name/held/694d81-4   {"limit":4,"count":2,"slots":[0,1],"label":"train","first":false}   and its further key
    name/held/694d9a     (empty)                                                             a holder of 0.9: one slot, no number
    name/held/limit      8                                                                   the stored limit; it has no lease

The first key is the hold: it has the token, receives requests for a hand-over, and its deletion frees all slots. The further keys
exist because clients of 0.9 count keys. All keys of a hold or waiter have the same lease and create revision.

The stored limit is among the holders, so that one read and one watch cover both.
"""

import json
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from raftkv.pb.kv import KeyValue

LINE: Final = b"line/"
HELD: Final = b"held/"
_LIMIT: Final = re.compile(rb"[1-9][0-9]{0,18}")


class Holder(NamedTuple):
    """The value of a key of a hold or of a waiting client."""

    limit: int
    """The limit that the client has passed, even if a stored one overrides it."""
    size: int
    """The number of slots that it holds or waits for."""
    slots: tuple[int, ...] = ()
    """Empty while it waits."""
    label: str = ""
    first: bool = True
    """Whether this key stands for the hold or waiter. Skip the others to list each once."""

    def encode(self) -> bytes:
        """The reverse of `holder_of`."""
        fields = {"limit": self.limit, "count": self.size, "slots": self.slots, "label": self.label, "first": self.first}
        return json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode()


@lru_cache(maxsize=4096)  # each acquisition reads the values of all holders
def holder_of(value: bytes) -> Holder | None:
    """Decodes the value of a key in `line/` or `held/`. None: 0.9 or another program has written it, and it counts as one slot."""
    try:
        fields = json.loads(value)
    except ValueError, RecursionError:
        return None
    match fields:
        case {"limit": int(limit), "count": int(size), "slots": list(slots), "label": str(label), "first": bool(first)}:
            return Holder(limit, size, tuple(slots), label, first) if all(type(slot) is int for slot in slots) else None
    return None


def first_keys(keys: Iterable[KeyValue]) -> list[KeyValue]:
    """One key for each hold or waiting client. The keys must have their values."""
    return [each for each in keys if (holder := holder_of(each.value)) is None or holder.first]


def limit_key(name: bytes) -> bytes:
    """The key of the stored limit of the semaphore `name`."""
    return name + b"/" + HELD + b"limit"


def limit_of(value: bytes) -> int | None:
    """Decodes the value of `limit_key`. None: it is no limit, and has no effect."""
    return int(value) if _LIMIT.fullmatch(value) else None
