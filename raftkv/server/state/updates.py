"""raftkv.v1.Updates: atomic read-modify-write operations.

    changes in order, each computed from the result of the previous ones -> the final value of each key
    -> one transaction -> one revision, one event for each key

A queue is a range with one key for each item: the queue's key, a space, and the push order as 16 and 8 hexadecimal digits (the
revision, and the number within the request). So items sort in push order. The range from the key to `key + "!"` contains the
key and its queue, and nothing else if keys contain no bytes below "!".
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence

from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest, TxnRequest
from raftkv.pb.update import Change, ChangeResult, UpdateRequest, UpdateResponse
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.state.mvcc.store import WriteResult

ITEM, ITEM_END = b" ", b"!"
"""The separator between a queue's key and an item's number, and the end of the range of items."""
_LIMIT = 2**63
"""Counters are in [-_LIMIT, _LIMIT)."""

Updated = tuple[UpdateResponse, Sequence[Event]]


def queue_range(key: bytes) -> tuple[bytes, bytes]:
    """The range of a queue's items."""
    return key + ITEM, key + ITEM_END


class UpdateApplier:
    """Applies Update requests to the store."""

    def __init__(self, store: MvccStore) -> None:
        self._store = store

    def apply(self, request: UpdateRequest) -> Updated | SlicedWork[Updated]:
        """Makes the changes. Raises LeaseNotFoundError if a key would be attached to a lease that does not exist."""
        draft = _Draft(self._store, request)
        response = UpdateResponse()
        for change in request.changes:
            _CHANGES[change.kind](draft, request.prefix + change.key, change, response.results.add())
        events = self._store.put_many(draft.puts(), request.lease)
        if events is not None:
            response.header.revision = self._store.revision
            return response, events
        transaction = draft.transaction(request.lease)
        if not transaction.success:
            response.header.revision = self._store.revision
            return response, ()
        written = self._store.txn(transaction)
        return _respond(response, written) if isinstance(written, WriteResult) else _finish(response, written)


def _finish(response: UpdateResponse, work: SlicedWork[WriteResult]) -> SlicedWork[Updated]:
    return _respond(response, (yield from work))


def _respond(response: UpdateResponse, written: WriteResult) -> Updated:
    response.header.revision = written.response.header.revision
    return response, written.events


class _Draft:
    """The keys with the changes so far."""

    def __init__(self, store: MvccStore, request: UpdateRequest) -> None:
        self._store = store
        self._pops = sum(change.kind == Change.POP for change in request.changes)
        self._values: dict[bytes, bytes | None] = {}
        self._written: dict[bytes, None] = {}
        """The changed keys, in the order of their first change."""
        self._queues: dict[bytes, deque[bytes]] = {}
        """The keys of a queue's items. Some of them may have been popped or deleted."""
        self._items: dict[bytes, list[bytes]] = {}
        """The keys of the items that this request has set, by queue."""
        self._pushes = 0

    def get(self, key: bytes) -> bytes | None:
        """The value of a key; None if it does not exist."""
        if key not in self._values:
            self._values[key] = self._stored(key)
        return self._values[key]

    def _stored(self, key: bytes) -> bytes | None:
        found = finish(self._store.range(RangeRequest(key=key))).kvs
        return found[0].value if found else None

    def set(self, key: bytes, value: bytes | None) -> None:
        """Sets a value; None deletes the key."""
        self._values[key] = value
        self._written[key] = None

    def set_item(self, key: bytes, value: bytes) -> None:
        """Sets a key that may be an item of a queue."""
        self.set(key, value)
        queue, space, _ = key.rpartition(ITEM)
        if space:
            self._items.setdefault(queue, []).append(key)
            self._queues.pop(queue, None)

    def push(self, key: bytes, value: bytes) -> None:
        """Appends an item to a queue."""
        item = b"%b%b%016x-%08x" % (key, ITEM, self._store.revision + 1, self._pushes)
        self._pushes += 1
        self.set(item, value)
        self._items.setdefault(key, []).append(item)
        if key in self._queues:
            self._queues[key].append(item)

    def pop(self, key: bytes) -> tuple[bytes, bytes] | None:
        """Removes the first item. Returns its key and value, or None if the queue is empty."""
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = self._load_queue(key)
        while queue:
            item = queue.popleft()
            value = self.get(item)
            if value is not None:
                self.set(item, None)
                return item, value
        return None

    def puts(self) -> list[tuple[bytes, bytes]]:
        """The changed keys and their values; nothing if a key is deleted."""
        puts = [(key, value) for key in self._written if (value := self._values[key]) is not None]
        return puts if len(puts) == len(self._written) else []

    def transaction(self, lease: int) -> TxnRequest:
        """The transaction that makes the changes. Keys that were created and deleted in this request are left out."""
        transaction = TxnRequest()
        for key in self._written:
            value = self._values[key]
            if value is not None:
                put = transaction.success.add().request_put
                put.key, put.value, put.lease = key, value, lease
            elif self._stored(key) is not None:
                transaction.success.add().request_delete_range.key = key
        return transaction

    def _load_queue(self, key: bytes) -> deque[bytes]:
        """Loads enough items for all pops of this request, including those that it has deleted."""
        first, end = queue_range(key)
        request = RangeRequest(key=first, range_end=end, limit=self._pops + len(self._written))
        stored = finish(self._store.range(request)).kvs
        self._cache(stored)
        return deque(sorted({*[kv.key for kv in stored], *self._items.get(key, ())}))

    def _cache(self, stored: Sequence[KeyValue]) -> None:
        for kv in stored:
            self._values.setdefault(kv.key, kv.value)


# --- the kinds of changes: each fills the result ----------------------------------------------------------------------


def _set(draft: _Draft, key: bytes, change: Change, _result: ChangeResult) -> None:
    draft.set_item(key, change.value)


def _add(draft: _Draft, key: bytes, change: Change, result: ChangeResult) -> None:
    value = _number(draft.get(key))
    if value is None or not -_LIMIT <= value + change.amount < _LIMIT:
        result.refused = True
        return
    result.number = value + change.amount
    draft.set(key, b"%d" % result.number)


def _number(text: bytes | None) -> int | None:
    """The value of a counter; 0 without a value, None if the text is no number."""
    if text is None:
        return 0
    digits = text[1:] if text[:1] == b"-" else text
    return int(text) if digits.isdigit() and len(digits) < 20 else None


def _compare_set(draft: _Draft, key: bytes, change: Change, result: ChangeResult) -> None:
    value = draft.get(key)
    if (value or b"") == change.expected and (value is not None or not change.expected):
        draft.set(key, change.value)
        result.value = change.value
    else:
        result.value = change.expected if value is None else value


def _append(draft: _Draft, key: bytes, change: Change, _result: ChangeResult) -> None:
    draft.set(key, (draft.get(key) or b"") + change.value)


def _delete(draft: _Draft, key: bytes, _change: Change, result: ChangeResult) -> None:
    if draft.get(key) is not None:
        draft.set(key, None)
        result.number = 1


def _push(draft: _Draft, key: bytes, change: Change, _result: ChangeResult) -> None:
    draft.push(key, change.value)


def _pop(draft: _Draft, key: bytes, _change: Change, result: ChangeResult) -> None:
    popped = draft.pop(key)
    if popped is not None:
        result.item, result.value = popped
        result.number = 1


_CHANGES: Mapping[int, Callable[[_Draft, bytes, Change, ChangeResult], None]] = {
    Change.SET: _set,
    Change.ADD: _add,
    Change.COMPARE_SET: _compare_set,
    Change.APPEND: _append,
    Change.DELETE: _delete,
    Change.PUSH: _push,
    Change.POP: _pop,
}
