"""Encodes and decodes the frames of ordinary writes and reads without protobuf, whose objects are most of their cost: a lone write
causes about eight frames, a lone read four.

The bytes are those that protobuf writes. A frame that is anything else, or malformed, is left to protobuf (raftkv.server.peer.codec).

    Frame           source, target, term, and one of the following
    Append          [prev_index], [prev_term], [commit], [entries], [quiet]
      Entries       first_index, terms, data ...            (all of the kind NORMAL)
    AppendReply     [index]                                 (of a success)
    Heartbeat       [commit], [context]
    HeartbeatReply  [context]
    ReadIndex       [context]
    ReadIndexReply  [context], [index]                      (of a success)
    Propose         data ...                                (all of the kind NORMAL)
"""

from functools import lru_cache
from typing import Final

from raftkv._net.wire import bytes_field, read_varint, varint
from raftkv.pb import raft as pb
from raftkv.server.encoding.tags import TRUE, tag
from raftkv.server.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    Message,
    Propose,
    ReadIndex,
    ReadIndexReply,
)

_SOURCE: Final = tag(pb.Frame, "source")
_TARGET: Final = tag(pb.Frame, "target")
_TERM: Final = tag(pb.Frame, "term")
_APPEND: Final = tag(pb.Frame, "append")
_APPEND_REPLY: Final = tag(pb.Frame, "append_reply")
_HEARTBEAT: Final = tag(pb.Frame, "heartbeat")
_HEARTBEAT_REPLY: Final = tag(pb.Frame, "heartbeat_reply")
_READ_INDEX: Final = tag(pb.Frame, "read_index")
_READ_INDEX_REPLY: Final = tag(pb.Frame, "read_index_reply")
_PROPOSE: Final = tag(pb.Frame, "propose")

_APPEND_PREV_INDEX: Final = tag(pb.Append, "prev_index")
_APPEND_PREV_TERM: Final = tag(pb.Append, "prev_term")
_APPEND_COMMIT: Final = tag(pb.Append, "commit")
_APPEND_ENTRIES: Final = tag(pb.Append, "entries")
_APPEND_QUIET: Final = tag(pb.Append, "quiet") + TRUE
_ENTRIES_FIRST_INDEX: Final = tag(pb.Entries, "first_index")
_ENTRIES_TERMS: Final = tag(pb.Entries, "terms")
_ENTRIES_DATA: Final = tag(pb.Entries, "data")
_APPEND_REPLY_INDEX: Final = tag(pb.AppendReply, "index")
_HEARTBEAT_COMMIT: Final = tag(pb.Heartbeat, "commit")
_HEARTBEAT_CONTEXT: Final = tag(pb.Heartbeat, "context")
_CONTEXT: Final = tag(pb.HeartbeatReply, "context")
"""The same in ReadIndex and ReadIndexReply."""
_READ_INDEX_REPLY_INDEX: Final = tag(pb.ReadIndexReply, "index")
_PROPOSE_DATA: Final = tag(pb.Propose, "data")
_HEAD_TAGS: Final = (_SOURCE[0], _TARGET[0], _TERM[0])

_CONTINUES: Final = 0x80
_LARGE_BYTES: Final = 10
"""The length of a varint that may not fit into 63 bits."""
_HEADS: Final = 64
"""The heads to remember: a node needs two for each member."""


PlainMessage = Append | AppendReply | Heartbeat | HeartbeatReply | Propose | ReadIndex | ReadIndexReply


class _OtherFrameError(Exception):
    """The frame is for protobuf."""


def encode_plain(message: object) -> bytes | None:
    """Encodes a message as a frame. None: protobuf must do it."""
    if not isinstance(message, Message):
        return None
    head = _head(message.source, message.target, message.term)
    if isinstance(message, Append):
        return _append_frame(head, message)
    field, body = _tag_and_body(message)
    return None if body is None else b"".join((head, field, varint(len(body)), body))


def _tag_and_body(message: Message) -> tuple[bytes, bytes | None]:
    field, body = b"", None
    if isinstance(message, AppendReply):
        if not (message.reject or message.hint_index or message.hint_term):
            field, body = _APPEND_REPLY, _number(_APPEND_REPLY_INDEX, message.index)
    elif isinstance(message, Propose):
        field, body = _PROPOSE, _propose_body(message)
    elif isinstance(message, Heartbeat):
        field, body = _HEARTBEAT, _number(_HEARTBEAT_COMMIT, message.commit) + _context(_HEARTBEAT_CONTEXT, message.context)
    elif isinstance(message, HeartbeatReply):
        field, body = _HEARTBEAT_REPLY, _context(_CONTEXT, message.context)
    elif isinstance(message, ReadIndex):
        field, body = _READ_INDEX, _context(_CONTEXT, message.context)
    elif isinstance(message, ReadIndexReply) and not message.reject:
        field, body = _READ_INDEX_REPLY, _context(_CONTEXT, message.context) + _number(_READ_INDEX_REPLY_INDEX, message.index)
    return field, body


def _append_frame(head: bytes, message: Append) -> bytes | None:
    """Copies the data of the entries only once, because they may be large."""
    parts = [b""]
    terms: list[bytes] = []
    size = 0
    for entry in message.entries:
        if entry[2]:
            return None
        terms.append(varint(entry[1]))
        prefix = _ENTRIES_DATA + varint(len(entry[3]))
        parts += (prefix, entry[3])
        size += len(prefix) + len(entry[3])
    before = (
        _number(_APPEND_PREV_INDEX, message.prev_index)
        + _number(_APPEND_PREV_TERM, message.prev_term)
        + _number(_APPEND_COMMIT, message.commit)
    )
    if terms:
        columns = _number(_ENTRIES_FIRST_INDEX, message.entries[0][0]) + bytes_field(_ENTRIES_TERMS, b"".join(terms))
        before += _APPEND_ENTRIES + varint(len(columns) + size) + columns
    after = _APPEND_QUIET if message.quiet else b""
    parts[0] = head + _APPEND + varint(len(before) + size + len(after)) + before
    parts.append(after)
    return b"".join(parts)


def _propose_body(message: Propose) -> bytes | None:
    parts: list[bytes] = []
    for kind, data in message.proposals:
        if kind:
            return None
        parts += (_PROPOSE_DATA, varint(len(data)), data)
    return b"".join(parts)


def _number(field: bytes, number: int) -> bytes:
    return field + varint(number) if number else b""


def _context(field: bytes, context: bytes) -> bytes:
    return bytes_field(field, context) if context else b""


@lru_cache(maxsize=_HEADS)
def _head(source: int, target: int, term: int) -> bytes:
    """The identities are long numbers, and the same in all messages to a member."""
    return _number(_SOURCE, source) + _number(_TARGET, target) + _number(_TERM, term)


def decode_plain(data: bytes) -> PlainMessage | None:
    """Decodes a frame. None: protobuf must do it."""
    try:
        return _decode(data)
    except IndexError, _OtherFrameError:
        return None


def _decode(data: bytes) -> PlainMessage | None:
    at = 0
    for number_tag in _HEAD_TAGS:
        if data[at] != number_tag:
            return None
        at += 1
        while data[at] >= _CONTINUES:
            at += 1
        at += 1
    source, target, term = ids = _read_head(data[:at])
    field = data[at : at + 2] if data[at] >= _CONTINUES else data[at : at + 1]
    length, at = read_varint(data, at + len(field))
    if at + length != len(data):
        return None
    if field == _APPEND:
        return _decode_append(data, at, source, target, term)
    if field == _PROPOSE:
        normal = EntryKind.NORMAL
        return Propose(
            source, target, term, tuple([(normal, item) for item in _read_items(data, at, len(data), _PROPOSE_DATA[0])])
        )
    message, at = _decode_small(field, data, at, ids)
    return message if at == len(data) else None


def _decode_small(field: bytes, data: bytes, at: int, ids: tuple[int, int, int]) -> tuple[PlainMessage | None, int]:
    """Decodes the message at `at`. Returns it with the offset after it."""
    source, target, term = ids
    if field == _APPEND_REPLY:
        index, at = _read_number(data, at, _APPEND_REPLY_INDEX[0])
        return AppendReply(source, target, term, index), at
    if field == _HEARTBEAT:
        commit, at = _read_number(data, at, _HEARTBEAT_COMMIT[0])
        context, at = _read_context(data, at, _HEARTBEAT_CONTEXT[0])
        return Heartbeat(source, target, term, commit, context), at
    context, at = _read_context(data, at, _CONTEXT[0])
    if field == _HEARTBEAT_REPLY:
        return HeartbeatReply(source, target, term, context), at
    if field == _READ_INDEX:
        return ReadIndex(source, target, term, context), at
    index, at = _read_number(data, at, _READ_INDEX_REPLY_INDEX[0])
    return ReadIndexReply(source, target, term, context, index) if field == _READ_INDEX_REPLY else None, at


@lru_cache(maxsize=_HEADS)
def _read_head(data: bytes) -> tuple[int, int, int]:
    source, at = read_varint(data, 1)
    target, at = read_varint(data, at + 1)
    term, at = read_varint(data, at + 1)
    if max(source, target, term) >> 64:
        raise _OtherFrameError
    return source, target, term


def _decode_append(data: bytes, at: int, source: int, target: int, term: int) -> Append | None:
    end = len(data)
    prev_index, at = _read_number(data, at, _APPEND_PREV_INDEX[0])
    prev_term, at = _read_number(data, at, _APPEND_PREV_TERM[0])
    commit, at = _read_number(data, at, _APPEND_COMMIT[0])
    entries: tuple[Entry, ...] = ()
    if at < end and data[at] == _APPEND_ENTRIES[0]:
        length, at = read_varint(data, at + 1)
        if at + length > end:
            return None
        entries = _decode_entries(data, at, at + length)
        if entries[0][0] != prev_index + 1:
            return None
        at += length
    quiet = data[at:] == _APPEND_QUIET
    return Append(source, target, term, prev_index, prev_term, commit, entries, quiet) if quiet or at == end else None


def _decode_entries(data: bytes, at: int, end: int) -> tuple[Entry, ...]:
    index, at = _read_number(data, at, _ENTRIES_FIRST_INDEX[0])
    if data[at] != _ENTRIES_TERMS[0]:
        raise _OtherFrameError
    length, at = read_varint(data, at + 1)
    terms_end = at + length
    items = _read_items(data, terms_end, end, _ENTRIES_DATA[0])
    normal = EntryKind.NORMAL
    entries: list[Entry] = []
    for item in items:
        start = at
        term, at = read_varint(data, at)
        if at - start >= _LARGE_BYTES:
            raise _OtherFrameError
        entries.append(Entry(index, term, normal, item))
        index += 1
    if at != terms_end or not entries:
        raise _OtherFrameError
    return tuple(entries)


def _read_items(data: bytes, at: int, end: int, field: int) -> list[bytes]:
    """The byte strings that fill `data` up to `end`, each after this tag."""
    items: list[bytes] = []
    while at < end:
        if data[at] != field:
            raise _OtherFrameError
        length, at = read_varint(data, at + 1)
        items.append(data[at : at + length])
        at += length
    if at != end:
        raise _OtherFrameError
    return items


def _read_number(data: bytes, at: int, field: int) -> tuple[int, int]:
    """The number after this tag with the offset after it; 0 if another field follows, or none."""
    if at == len(data) or data[at] != field:
        return 0, at
    number, end = read_varint(data, at + 1)
    if end - at > _LARGE_BYTES:
        raise _OtherFrameError
    return number, end


def _read_context(data: bytes, at: int, field: int) -> tuple[bytes, int]:
    """As `_read_number`, for a field of bytes."""
    if at == len(data) or data[at] != field:
        return b"", at
    length, at = read_varint(data, at + 1)
    return data[at : at + length], at + length
