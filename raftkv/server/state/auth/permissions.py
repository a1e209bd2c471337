r"""The keys that a user may read and write: the union of the permissions of its roles.

A permission is for one key, or for the keys from `key` up to `range_end`; a range_end of one zero byte means no end (etcd's
convention, in requests and permissions). A range is allowed if the union of the permissions covers it, so adjacent ranges count
as one.

    permissions   [a, c)  [b, d)  {x}  [y, ...)
    key ranges    [a, d)  [x, x\0)  [y, ...)        sorted, neither overlapping nor adjacent

The permissions of one role are merged when it changes. Those of a user's roles are not: a change of one role would need a merge for each
set of roles that has it.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence

from raftkv.pb.auth import Permission
from raftkv.server.state.mvcc.index import LiveKeyIndex

NO_END = b""
"""The end of a range without an end. No key is smaller, so no other range ends here."""
FROM_KEY = b"\0"
"""The range_end of a request or permission that has no end."""
FIRST_KEY = b"\0"
"""The smallest key. A watch may send an empty key instead."""

KeyRange = tuple[bytes, bytes]
Keys = Collection[bytes] | LiveKeyIndex
"""A few keys, or many in order."""


class KeyRanges:
    """A set of keys. Invariant: firsts and ends alternate in strictly ascending order; only the last end may be NO_END."""

    __slots__ = ("_ends", "_firsts")

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._firsts: list[bytes] = []
        self._ends: list[bytes] = []
        for first, end in sorted(ranges):
            if self._ends and (self._ends[-1] == NO_END or first <= self._ends[-1]):
                self._ends[-1] = _later(self._ends[-1], end)
            else:
                self._firsts.append(first)
                self._ends.append(end)

    def end_of(self, key: bytes) -> bytes | None:
        """Returns the end of the range that has this key; None if the key is not in the set."""
        at = bisect_right(self._firsts, key) - 1
        if at < 0:
            return None
        end = self._ends[at]
        return end if end == NO_END or key < end else None


class RoleKeys:
    """The keys that one role may read and write."""

    __slots__ = ("readable", "writable")

    def __init__(self, grants: Collection[Permission]) -> None:
        self.readable = _key_ranges(grants, (Permission.READ, Permission.READWRITE))
        self.writable = _key_ranges(grants, (Permission.WRITE, Permission.READWRITE))


class _Union:
    """The keys that are in any of some sets."""

    __slots__ = ("_sets",)

    def __init__(self, sets: list[KeyRanges]) -> None:
        self._sets = sets

    def cover(self, key: bytes, range_end: bytes) -> bool:
        """Returns whether all keys of a request's range are in the union. False for a range that ends before it begins."""
        first = key or FIRST_KEY
        if range_end and not is_range(first, range_end):
            return False
        end = self._end_of(first)
        while end is not None:
            if end == NO_END or (range_end != FROM_KEY and range_end <= end):
                return True
            end = self._end_of(end)
        return False

    def cover_all(self, keys: Keys) -> bool:
        """Returns whether all these keys are in the union. Of ordered keys it checks only the first one in each range."""
        if not isinstance(keys, LiveKeyIndex):
            return all(self.cover(key, b"") for key in keys)
        position = b""
        while found := keys.take(position, None, 1):
            end = self._end_of(found[0] or FIRST_KEY)
            if end is None:
                return False
            if end == NO_END:
                break
            position = end
        return True

    def _end_of(self, key: bytes) -> bytes | None:
        for ranges in self._sets:
            end = ranges.end_of(key)
            if end is not None:
                return end
        return None


class Permissions:
    """The permissions of one user at one auth revision."""

    __slots__ = ("_readable", "_writable", "is_root")

    def __init__(self, roles: Sequence[RoleKeys], *, is_root: bool = False) -> None:
        """`is_root`: everything is allowed without further permissions."""
        self.is_root = is_root
        self._readable = _Union([role.readable for role in roles])
        self._writable = _Union([role.writable for role in roles])

    def may_read(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the user may read every key of the range; without a range_end: the key."""
        return self.is_root or self._readable.cover(key, range_end)

    def may_write(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the user may put and delete every key of the range."""
        return self.is_root or self._writable.cover(key, range_end)

    def may_read_all(self, keys: Keys) -> bool:
        """As `may_read` for each key."""
        return self.is_root or self._readable.cover_all(keys)

    def may_write_all(self, keys: Keys) -> bool:
        """As `may_write` for each key."""
        return self.is_root or self._writable.cover_all(keys)


def is_range(key: bytes, range_end: bytes) -> bool:
    """Returns whether a permission or request contains at least one key."""
    return bool(key) and (not range_end or range_end == FROM_KEY or key < range_end)


def _key_ranges(grants: Iterable[Permission], kinds: Sequence[int]) -> KeyRanges:
    return KeyRanges(
        [
            _key_range(grant.key, grant.range_end)
            for grant in grants
            if grant.permType in kinds and is_range(grant.key, grant.range_end)
        ]
    )


def _key_range(key: bytes, range_end: bytes) -> KeyRange:
    if range_end == FROM_KEY:
        return key, NO_END
    return key, range_end or key + b"\0"


def _later(left: bytes, right: bytes) -> bytes:
    """Returns the later of two ends."""
    return NO_END if NO_END in {left, right} else max(left, right)
