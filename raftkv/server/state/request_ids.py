"""Request ids: a write that is retried is applied once, whichever node gets it and whichever node crashed meanwhile.

A client numbers its writes from 1, repeats a write under the same number, and has at most 128 writes outstanding. The table is part of
the replicated state, so every replica and every later leader decides the same.

    sequence        > highest           new: apply
                    in the window       recorded: return the response again; else apply (a later write overtook it)
                    <= highest - 128    expired: the response is not known any more

    REQUESTS        client, sequence u64 -> log index u64, kind u8, response, user

The response belongs to the user that sent the request. The user is appended as a protobuf field that no response has, so earlier
versions can read the row and ignore the user.

In memory a client is its highest sequence and 128 bits, one for each recorded sequence of the window. The responses stay in the table
and are read only for a retry. The table keeps the 65,536 clients that wrote last. Their order is that of the log; `load` restores it
from the log indexes in the rows.

Small responses are bounded by their number. Large ones stay until a later update of their client acknowledges them (Raft thesis, 6.3),
or until the leader has them dropped, when their clients have had time to retry (raftkv.server.replica.leader.recorded_responses).
A response that is dropped, or too large to be recorded,
leaves its outcome: the revision, and which branch a transaction ran. Earlier versions neither write nor read that part of the row, and
it has no effect on the state.
"""

from collections import OrderedDict
from collections.abc import Iterator, Mapping
from enum import IntEnum
from heapq import merge
from operator import itemgetter
from typing import Any, NamedTuple

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv._net.wire import bytes_field, varint
from raftkv.errors import AnswerNotKeptError, Code, RequestError, RequestIdExpiredError
from raftkv.pb.command import Command, DropRecordedResponses
from raftkv.pb.rpc import PutResponse, TxnResponse
from raftkv.pb.update import UpdateResponse
from raftkv.server.encoding.command import CommandHead
from raftkv.server.encoding.tags import HEADER, HEADER_REVISION
from raftkv.server.state.command import RECORDED_RESPONSES
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.storage.overlay import Overlay

WINDOW = 128
"""Sequences that are recorded for each client, the highest one included."""

MAX_CLIENTS = 65_536

MAX_RESPONSE_BYTES = 4096
"""A larger response is not recorded: a retry gets AnswerNotKeptError, which has the outcome."""

MAX_UPDATE_RESPONSE_BYTES = 4 * 1024 * 1024
"""The same for updates. One request carries the changes of many callers, and each of them needs its result."""

MAX_SMALL_BYTES = 256
"""A larger row is a large response. All members must agree on this number."""

MAX_DROPPED_ROWS = 512
MAX_DROPPED_BYTES = 4 * 1024 * 1024
"""The most that one entry drops from a size class. All members must agree on both."""

_LIMIT_ROW = b"max_recorded_bytes"
"""Row of STATE: the limit of the large responses, u64; 0 after the first DropRecordedResponses."""
_ACKNOWLEDGEMENTS_ROW = b"honors_acknowledgements"
"""Row of STATE: empty; exists after HonorAcknowledgements."""
_USER_FIELD = 1000
_USER_TAG = varint(_USER_FIELD << 3 | 2)
_SEQUENCE_BYTES = 8
_REQUESTS = Table.REQUESTS


class _Kind(IntEnum):
    """Rows without a response message. The numbers of messages are in raftkv.server.state.command."""

    NO_RESPONSE = 0
    ERROR = 1
    TOO_LARGE = 2


_RESPONSE_KINDS = {response: kind for kind, response in RECORDED_RESPONSES.items()}
_PUT_KIND = bytes((_RESPONSE_KINDS[PutResponse],))
_TXN_KIND = bytes((_RESPONSE_KINDS[TxnResponse],))
_UPDATE_KIND = _RESPONSE_KINDS[UpdateResponse]
_TOO_LARGE = bytes((_Kind.TOO_LARGE,))


class RecordedResponse(NamedTuple):
    """The result that a retry gets. At most one of response and error is set."""

    response: Message | None = None
    error: RequestError | None = None
    user: str = ""
    """The only user that may get the response. Empty: authentication was off, or an earlier version wrote the row."""


def max_recorded_bytes(command: Command) -> int:
    """The size up to which the response to a command with a request id is recorded."""
    return MAX_UPDATE_RESPONSE_BYTES if command.HasField("update") or command.HasField("update_2") else MAX_RESPONSE_BYTES


def account_of(client: bytes, user: str) -> str | bytes:
    """Large responses are charged to their user; without authentication, to their client."""
    return user or client


class _Large(NamedTuple):
    """A row with a large response."""

    log_index: int
    size: int


class _SizeClass:
    """Rows with large responses, in the order of the log."""

    def __init__(self) -> None:
        self.rows: OrderedDict[bytes, _Large] = OrderedDict()
        self.size = 0

    def add(self, row: bytes, large: _Large) -> None:
        assert row not in self.rows, "a request is recorded twice"
        self.rows[row] = large
        self.size += large.size

    def discard(self, row: bytes) -> None:
        if row in self.rows:
            self.size -= self.rows.pop(row).size

    def droppable(self, request: DropRecordedResponses) -> list[bytes]:
        """The rows that this entry would drop."""
        rows: list[bytes] = []
        left = min(self.size - request.keep_bytes, MAX_DROPPED_BYTES)
        for row, large in self.rows.items():
            if left <= 0 or large.log_index > request.through_index or len(rows) == MAX_DROPPED_ROWS:
                break
            rows.append(row)
            left -= large.size
        return rows


class _Accounts:
    """The rows of updates above MAX_RESPONSE_BYTES, by their clients and accounts."""

    def __init__(self) -> None:
        self.rows: dict[bytes, dict[bytes, str | bytes]] = {}
        """For each client, its rows and their accounts."""
        self.sizes: dict[str | bytes, int] = {}

    def add(self, row: bytes, size: int, user: str) -> None:
        client = row[:-_SEQUENCE_BYTES]
        account = account_of(client, user)
        self.rows.setdefault(client, {})[row] = account
        self.sizes[account] = self.sizes.get(account, 0) + size

    def remove(self, row: bytes, size: int) -> None:
        client = row[:-_SEQUENCE_BYTES]
        if row not in self.rows.get(client, {}):
            return
        account = self.rows[client].pop(row)
        if not self.rows[client]:
            del self.rows[client]
        self.sizes[account] -= size
        if not self.sizes[account]:
            del self.sizes[account]


class _Client:
    """Invariant: bit i of `recorded` stands for sequence `highest - i`; bit 0 is set."""

    __slots__ = ("highest", "recorded")

    def __init__(self, highest: int) -> None:
        self.highest = highest
        self.recorded = 1

    def advance(self, sequence: int) -> int:
        """Makes a higher sequence the highest. Returns the sequences that left the window, as bits below the old highest."""
        shift = sequence - self.highest
        stay = max(0, WINDOW - shift)
        left = self.recorded >> stay << stay
        kept = self.recorded ^ left
        self.recorded = kept << shift | 1 if kept else 1
        self.highest = sequence
        return left


class RequestTable:
    """The requests that were applied, with their responses."""

    def __init__(self, state: Overlay, max_clients: int = MAX_CLIENTS) -> None:
        self._state = state
        self._max_clients = max_clients
        self._clients: OrderedDict[bytes, _Client] = OrderedDict()
        """The client that wrote last is the last one."""
        self._medium, self._large = _SizeClass(), _SizeClass()
        """The large responses up to MAX_RESPONSE_BYTES, such as those of locks, and above. Neither displaces the other."""
        self._accounts = _Accounts()
        self.honors_acknowledgements = False
        self.max_large_bytes = 0
        """The limit of `large_bytes` that a leader of release 0.2.0 has set; 0: none."""
        self.leader_drops = False
        """Whether a DropRecordedResponses was applied, which shows that all members know that command."""

    @property
    def large_bytes(self) -> int:
        """The size of all rows with large responses."""
        return self._medium.size + self._large.size

    @property
    def bytes_by_account(self) -> Mapping[str | bytes, int]:
        """The size of the rows of updates above MAX_RESPONSE_BYTES, by `account_of`."""
        return self._accounts.sizes

    def __len__(self) -> int:
        return len(self._clients)

    def load(self) -> SlicedWork[None]:
        """Loads the clients from the table."""
        clients: dict[bytes, _Client] = {}
        latest: dict[bytes, int] = {}
        large: list[tuple[_Large, bytes]] = []
        accounts = _Accounts()
        work = 0
        for row, value in self._state.scan(_REQUESTS):
            client, sequence = row[:-_SEQUENCE_BYTES], int.from_bytes(row[-_SEQUENCE_BYTES:], "big")
            if client in clients:  # the rows of a client are in the order of its sequences
                clients[client].advance(sequence)
            else:
                clients[client] = _Client(sequence)
            index = int.from_bytes(value[:8], "big")
            latest[client] = max(latest.get(client, 0), index)
            if _is_large(value):
                large.append((_Large(index, len(value)), row))
                if _is_charged(value):
                    accounts.add(row, len(value), _decode(value[8], value[9:]).user)
            work += 1 + len(value) * SLICE_ROWS // SLICE_BYTES
            if work >= SLICE_ROWS:
                work = 0
                yield
        self._medium, self._large = _SizeClass(), _SizeClass()
        for one, row in sorted(large):
            self._size_class(one).add(row, one)
        self._accounts = accounts
        self.honors_acknowledgements = self._state.get(Table.STATE, _ACKNOWLEDGEMENTS_ROW) is not None
        limit = self._state.get(Table.STATE, _LIMIT_ROW)
        self.max_large_bytes = int.from_bytes(limit or b"", "big")
        self.leader_drops = limit is not None and not self.max_large_bytes
        self._clients = OrderedDict((client, clients[client]) for client in sorted(latest, key=latest.__getitem__))

    def set_limit(self, max_bytes: int) -> SlicedWork[None]:
        """Limits the large responses from now on, and drops those above the limit. The rows change at once, in the last slice."""
        dropped: Rows = {}
        size, work = self.large_bytes, 0
        for row, large in self._oldest_first():
            if not 0 < max_bytes < size:
                break
            dropped[row] = self._without_response(row)
            size -= large.size
            work += 1 + large.size * SLICE_ROWS // SLICE_BYTES
            if work >= SLICE_ROWS:
                work = 0
                yield
        for row in dropped:
            self._discard_large(row)
        self._state.merge({_REQUESTS: dropped})
        self._write_limit(max_bytes)

    def droppable(self, request: DropRecordedResponses) -> list[bytes]:
        """The rows whose responses `drop` would drop now."""
        return self._medium.droppable(request) + self._large.droppable(request)

    def drop(self, request: DropRecordedResponses) -> None:
        """Replaces some old responses by their outcomes. From now on no limit drops any."""
        for row in self.droppable(request):
            self._drop(row)
        self._write_limit(0)

    def honor_acknowledgements(self) -> None:
        """Gives `acknowledge` its effect, now that all members know it."""
        self._state.put(Table.STATE, _ACKNOWLEDGEMENTS_ROW, b"")
        self.honors_acknowledgements = True

    def acknowledge(self, client: bytes, sequence: int) -> None:
        """Drops a client's responses above MAX_RESPONSE_BYTES up to this sequence. Its next entries continue if there are many."""
        for row in self._acknowledged_rows(client, sequence):
            self._drop(row)

    def freed_by(self, client: bytes, sequence: int) -> int:
        """The bytes that `acknowledge` would drop now."""
        return sum([self._large.rows[row].size for row in self._acknowledged_rows(client, sequence)])

    def _acknowledged_rows(self, client: bytes, sequence: int) -> list[bytes]:
        rows: list[bytes] = []
        if not self.honors_acknowledgements or client not in self._accounts.rows:
            return rows
        left = MAX_DROPPED_BYTES
        for row in sorted(self._accounts.rows[client]):
            if row > _row(client, sequence) or left < 0:
                break
            rows.append(row)
            left -= self._large.rows[row].size
        return rows

    def _write_limit(self, max_bytes: int) -> None:
        self._state.put(Table.STATE, _LIMIT_ROW, max_bytes.to_bytes(8, "big"))
        self.max_large_bytes, self.leader_drops = max_bytes, not max_bytes

    def find(self, client: bytes, sequence: int) -> RecordedResponse | None:
        """The recorded result of a request. None: the request is new and must be applied."""
        entry = self._clients.get(client)
        if entry is None or sequence > entry.highest:
            return None
        age = entry.highest - sequence
        if age >= WINDOW:
            return RecordedResponse(error=RequestIdExpiredError())
        if not entry.recorded >> age & 1:
            return None
        row = self._state.get(_REQUESTS, _row(client, sequence))
        assert row is not None, f"request {sequence} of {client.hex()} is recorded, but has no row"
        return _decode(row[8], row[9:])

    def record(self, client: bytes, sequence: int, index: int, result: RecordedResponse) -> None:
        """Records the result of a request for which `find` returned None."""
        self._record(client, sequence, index, _encode(result), result.user)

    def record_too_large(self, client: bytes, sequence: int, index: int, result: RecordedResponse) -> None:
        """As `record`, for a response above `max_recorded_bytes`, which need not be complete for that."""
        self._record(client, sequence, index, _encode_outcome(result), result.user)

    def record_plain(self, head: CommandHead, index: int, revision: int, txn_fields: bytes | None) -> None:
        """As `record`, for a plain put, or for a plain transaction with these encoded fields after the header."""
        encoded = varint(revision)
        response = b"%b%b%b%b%b" % (HEADER, varint(1 + len(encoded)), HEADER_REVISION, encoded, txn_fields or b"")
        kind = _PUT_KIND if txn_fields is None else _TXN_KIND
        if len(response) > MAX_RESPONSE_BYTES:
            self.record_too_large(
                head.client, head.sequence, index, RecordedResponse(TxnResponse.FromString(response), None, head.user)
            )
        else:
            self._record(head.client, head.sequence, index, kind + response + _encode_user(head.user), head.user)

    def _record(self, client: bytes, sequence: int, index: int, result: bytes, user: str) -> None:
        entry = self._clients.get(client)
        if entry is None:
            entry = self._clients[client] = _Client(sequence)
            if len(self._clients) > self._max_clients:
                name, oldest = self._clients.popitem(last=False)
                self._delete(name, oldest.highest, oldest.recorded)
        elif sequence <= entry.highest:
            entry.recorded |= 1 << (entry.highest - sequence)
        else:
            highest = entry.highest
            self._delete(client, highest, entry.advance(sequence))
        self._clients.move_to_end(client)
        value = index.to_bytes(8, "big") + result
        self._state.put(_REQUESTS, _row(client, sequence), value)
        if len(value) > MAX_SMALL_BYTES and _is_large(value):  # the first test saves a put the call
            self._add_large(_row(client, sequence), index, value, user)

    def _add_large(self, row: bytes, index: int, value: bytes, user: str) -> None:
        large = _Large(index, len(value))
        self._size_class(large).add(row, large)
        if _is_charged(value):
            self._accounts.add(row, large.size, user)
        while 0 < self.max_large_bytes < self.large_bytes:
            self._drop(next(self._oldest_first())[0])

    def _size_class(self, large: _Large) -> _SizeClass:
        return self._large if large.size > MAX_RESPONSE_BYTES else self._medium

    def _oldest_first(self) -> Iterator[tuple[bytes, _Large]]:
        return iter(merge(self._medium.rows.items(), self._large.rows.items(), key=itemgetter(1)))

    def _discard_large(self, row: bytes) -> None:
        self._medium.discard(row)
        if row in self._large.rows:
            self._accounts.remove(row, self._large.rows[row].size)
            self._large.discard(row)

    def _drop(self, row: bytes) -> None:
        self._state.put(_REQUESTS, row, self._without_response(row))
        self._discard_large(row)

    def _without_response(self, row: bytes) -> bytes:
        value = self._state.get(_REQUESTS, row)
        assert value is not None, "a large response has no row"
        return value[:8] + _encode_outcome(_decode(value[8], value[9:]))

    def _delete(self, client: bytes, highest: int, bits: int) -> None:
        """Deletes the rows of these sequences; the bits mean what they mean in `_Client.recorded`."""
        while bits:
            age = bits.bit_length() - 1
            row = _row(client, highest - age)
            self._state.delete(_REQUESTS, row)
            self._discard_large(row)
            bits ^= 1 << age


def _row(client: bytes, sequence: int) -> bytes:
    return client + sequence.to_bytes(_SEQUENCE_BYTES, "big")


def _is_large(value: bytes) -> bool:
    """An error is never dropped, because the row that replaces a response says that the request was applied."""
    return len(value) > MAX_SMALL_BYTES and value[8] != _Kind.ERROR


def _is_charged(value: bytes) -> bool:
    """The row of another write can exceed the size by its head. A blocking client acknowledges such a write while it still repeats it."""
    return len(value) > MAX_RESPONSE_BYTES and value[8] == _UPDATE_KIND


def _encode_outcome(result: RecordedResponse) -> bytes:
    """The outcome has the form of a TxnResponse. Its row must not be large, so it lacks a user with a very long name."""
    response: Any = result.response
    outcome = TxnResponse(succeeded=not isinstance(response, TxnResponse) or response.succeeded)
    outcome.header.revision = response.header.revision
    user = _encode_user(result.user)
    return _TOO_LARGE + outcome.SerializeToString() + (user if len(user) < MAX_SMALL_BYTES - 32 else b"")


def _encode_user(user: str) -> bytes:
    return bytes_field(_USER_TAG, user.encode()) if user else b""


def _encode(result: RecordedResponse) -> bytes:
    if result.error is not None:
        return bytes((_Kind.ERROR, result.error.code)) + str(result.error).encode()
    if result.response is None:
        return bytes((_Kind.NO_RESPONSE,))
    encoded = result.response.SerializeToString()
    if len(encoded) > (MAX_UPDATE_RESPONSE_BYTES if isinstance(result.response, UpdateResponse) else MAX_RESPONSE_BYTES):
        return _encode_outcome(result)
    return bytes((_RESPONSE_KINDS[type(result.response)],)) + encoded + _encode_user(result.user)


def _decode(kind: int, encoded: bytes) -> RecordedResponse:
    match kind:
        case _Kind.NO_RESPONSE:
            return RecordedResponse()
        case _Kind.ERROR:
            return RecordedResponse(error=RequestError(encoded[1:].decode(), code=Code(encoded[0])))
        case _Kind.TOO_LARGE:
            outcome = TxnResponse.FromString(encoded)
            error = AnswerNotKeptError().with_outcome(outcome.header.revision, succeeded=outcome.succeeded)
            return RecordedResponse(error=error, user=_take_user(outcome))
        case _:
            response = RECORDED_RESPONSES[kind].FromString(encoded)
            return RecordedResponse(response, user=_take_user(response))


def _take_user(response: Message) -> str:
    fields = UnknownFieldSet(response)
    users = [fields[at].data for at in range(len(fields)) if fields[at].field_number == _USER_FIELD]
    response.DiscardUnknownFields()
    return users[0].decode() if users else ""
