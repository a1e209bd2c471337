"""The interface between the store and the quotas (raftkv.server.state.quotas), which account for the live keys.

    a single put     counted, or rejected, before anything is written
    a transaction    each change is recorded while it is staged; all are counted, or rejected, before the commit

Without quotas the store has no QuotaAccounting, and a put only checks for None.
"""

from typing import Protocol

from raftkv._net.wire import read_varint
from raftkv.pb.kv import KeyValue
from raftkv.server.encoding.tags import tag_byte
from raftkv.server.state.mvcc.read_view import ReadView, live_batches
from raftkv.server.state.mvcc.sliced_work import SlicedWork

_VALUE = tag_byte(KeyValue, "value")
_LENGTH_DELIMITED = 2


class TxnUsage(Protocol):
    """The usage that one transaction adds."""

    def record(self, key: bytes, encoded: bytes | None, previous: bytes | None) -> None:
        """Records that the key would change from `previous` to `encoded`; None: the key does not exist."""
        ...

    def commit(self) -> None:
        """Counts all recorded changes. Raises QuotaExceededError and counts nothing if a quota would be exceeded."""
        ...


class QuotaAccounting(Protocol):
    """The quotas, as the store sees them."""

    def counts(self, key: bytes) -> bool:
        """Whether any quota counts the key. Changes of other keys need not be reported."""
        ...

    def put(self, key: bytes, new_bytes: int, previous: bytes | None) -> None:
        """Counts a put with these `content_bytes`. Raises QuotaExceededError and counts nothing if a quota would be exceeded."""
        ...

    def txn_usage(self) -> TxnUsage:
        """Returns the usage of a new transaction."""
        ...


def content_bytes(key: bytes, encoded: bytes | None) -> int:
    """The length of a key and its value in bytes; 0 without a KeyValue. Revisions and overhead do not count."""
    if encoded is None:
        return 0
    length, at = read_varint(encoded, 1)
    at += length
    end = len(encoded)
    while at < end:
        tag = encoded[at]
        number, at = read_varint(encoded, at + 1)
        if tag == _VALUE:
            return len(key) + number
        assert tag & 7 != _LENGTH_DELIMITED, "KeyValue with an unknown length-delimited field"
    return len(key)


def measure(read_view: ReadView, first: bytes, end: bytes | None) -> SlicedWork[tuple[int, int]]:
    """The bytes and the number of the live keys in [first, end), for a new quota. The caller releases the view."""
    size = count = 0
    for keys, values in live_batches(read_view, first, end):
        for key, encoded in zip(keys, values, strict=True):
            size += content_bytes(key, encoded)
        count += len(keys)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return size, count
