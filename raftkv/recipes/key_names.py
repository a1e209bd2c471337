"""Recognizes recipes by their keys, for raftkv.recipes.inventory.

A lock is only a set of keys (raftkv.recipes.waiters), so there is no list of locks. The names of these keys end with their lease:

    NAME/694d81                       a lock; with a value, an election
    NAME/694d81-01                    with a leading zero, an election without a value, as 0.3 writes it
    NAME/694d81-seat                  a party
    NAME/in/694d81                    with the value AT_BARRIER, a double barrier
    NAME/read/694d81  NAME/write/...  a read-write lock; its number has a leading zero (raftkv.recipes.name_conflicts)
    NAME/held/694d81  NAME/line/...   a semaphore; only NAME/line/: a queue, because a semaphore with waiting clients has holders
    NAME/held/limit                   without a lease, the stored limit of a semaphore (raftkv.recipes.slot_keys)

Locks of etcd's clients have the same names. The items of a queue have no lease, but names of a fixed form (raftkv.recipes.queue_keys).
"""

import re
from collections.abc import Iterable
from typing import Final

from raftkv.pb.kv import KeyValue

LOCK, ELECTION, READ_WRITE, SEMAPHORE, QUEUE = "lock", "election", "read-write lock", "semaphore", "queue"
PARTY, DOUBLE_BARRIER = "party", "double barrier"
LOCK_KINDS: Final = frozenset({LOCK, ELECTION, READ_WRITE, SEMAPHORE})
"""The kinds whose holders exclude other clients."""
HAND_OVER: Final = b"+hand-over"
"""After the key of a holder: the request to hand over. It sorts before the other keys of the holder's lease, such as `-2`."""
AT_BARRIER: Final = b"raftkv double barrier"
"""The value of a client's key in a double barrier, which would otherwise look like a lock."""
_KIND_OF_PART: Final = {b"read": READ_WRITE, b"write": READ_WRITE, b"held": SEMAPHORE, b"line": SEMAPHORE}
_NUMBER: Final = re.compile(rb"(-[0-9a-f]+)?")
_QUEUE_KEY: Final = re.compile(rb"/(items|claims|dead)/[0-9a-f]{24}-[^/]+\Z")


def queue_of(key: bytes, lease: int) -> tuple[bytes, str] | None:
    """Returns the prefix and the apparent kind of the lock to which a key with this lease belongs."""
    prefix, slash, place = key.rpartition(b"/")
    own = b"%x" % lease
    if not slash or not (place == own or place.startswith(own + b"-")):
        return None
    if place.endswith(b"-seat"):
        return prefix + b"/", PARTY
    if not _NUMBER.fullmatch(place, len(own)):
        return None
    name, _, part = prefix.rpartition(b"/")
    if name and part in _KIND_OF_PART:
        return name + b"/", _KIND_OF_PART[part]
    return prefix + b"/", LOCK


def is_plain_lock(found: KeyValue) -> bool:
    """Whether the key of an apparent lock belongs neither to an election nor to a double barrier."""
    return not found.value and b"-0" not in found.key.rpartition(b"/")[2]


def queue_part_of(key: bytes) -> tuple[bytes, bytes] | None:
    """Returns the prefix of the work queue to which a key belongs, and its part: `items`, `claims` or `dead`."""
    found = _QUEUE_KEY.search(key)
    return None if found is None else (key[: found.start() + 1], found[1])


def owner_keys(kind: str, name: bytes, entries: Iterable[KeyValue]) -> set[bytes]:
    """Returns the keys of the owners. `entries` must be in the order of creation."""
    keys = [found.key for found in entries]
    if kind == SEMAPHORE:
        return {key for key in keys if key.startswith(name + b"held/")}
    if kind == QUEUE:
        return {key for key in keys if key.startswith(name + b"claims/")}
    if kind == PARTY:
        return set(keys)
    if kind == READ_WRITE and keys and keys[0].startswith(name + b"read/"):
        writer = next((place for place, key in enumerate(keys) if not key.startswith(name + b"read/")), len(keys))
        return set(keys[:writer])
    return set(keys[:1])
