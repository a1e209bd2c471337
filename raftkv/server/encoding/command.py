"""Decodes the log entries of plain puts and plain transactions."""

from typing import Final

from raftkv.pb.command import Command, RequestId
from raftkv.server.encoding.kv import PlainPut, read_plain_put
from raftkv.server.encoding.tags import tag_byte
from raftkv.server.encoding.txn import PlainTxn, read_plain_txn
from raftkv.wire import read_varint

_PROPOSER: Final = tag_byte(Command, "proposer")
_PROPOSAL: Final = tag_byte(Command, "proposal")
_REQUEST_ID: Final = tag_byte(Command, "request_id")
_USER: Final = tag_byte(Command, "user")
_AUTH_REVISION: Final = tag_byte(Command, "auth_revision")
_PUT_TAG: Final = tag_byte(Command, "put")
_TXN_TAG: Final = tag_byte(Command, "txn")
_CLIENT: Final = tag_byte(RequestId, "client")
_SEQUENCE: Final = tag_byte(RequestId, "sequence")
_MAX_UINT64: Final = (1 << 64) - 1


class CommandHead:
    """The fields before the request of a plain command."""

    __slots__ = ("at", "auth_revision", "client", "proposal", "proposer", "sequence", "user")

    def __init__(self, proposer: int, proposal: int) -> None:
        self.proposer = proposer
        self.proposal = proposal
        self.client = b""
        """Of the request id, as `sequence`; empty if there is none."""
        self.sequence = 0
        self.user = ""
        self.auth_revision = 0
        self.at = 0
        """The offset of the request."""


def parse_plain_put(data: bytes) -> tuple[CommandHead, bytes, bytes, int] | None:
    """Head, key, value and lease of an encoded Command that is a plain put. None: it has more (a trace, an option), or it is another
    command. Most commands are plain puts, and protobuf's parser costs several times as much.
    """
    head = _parse_head(data, _PUT_TAG)
    if head is None:
        return None
    try:
        put = read_plain_put(data, head.at)
    except IndexError:
        return None
    return None if put is None else (head, put[0], put[1], put[2])


def parse_plain_txn(data: bytes) -> tuple[CommandHead, PlainTxn | list[PlainPut]] | None:
    """As `parse_plain_put`, for a plain transaction (raftkv.server.encoding.txn)."""
    head = _parse_head(data, _TXN_TAG)
    txn = None if head is None else read_plain_txn(data, head.at)
    return None if head is None or txn is None else (head, txn)


def _parse_head(data: bytes, tag: int) -> CommandHead | None:
    """The head of a Command that has nothing but its proposal, perhaps a request id and a user, and a request with this tag."""
    if data[0] != _PROPOSER:
        return None
    try:
        proposer, at = read_varint(data, 1)
        if data[at] != _PROPOSAL:
            return None
        proposal, at = read_varint(data, at + 1)
        head = CommandHead(proposer, proposal)
        if data[at] == _REQUEST_ID:
            at = _parse_request_id(data, at + 1, head)
        if data[at] == _USER and data[at + 1] < 0x80:  # the length has one byte
            end = at + 2 + data[at + 1]
            head.user, at = data[at + 2 : end].decode(), end
        if data[at] == _AUTH_REVISION:
            head.auth_revision, at = read_varint(data, at + 1)
        if data[at] != tag or head.auth_revision > _MAX_UINT64:
            return None
        length, at = read_varint(data, at + 1)
    except (IndexError, UnicodeDecodeError):
        return None
    head.at = at
    return head if at + length == len(data) else None


def _parse_request_id(data: bytes, at: int, head: CommandHead) -> int:
    """Reads the request id at `at` into `head`. Returns the offset after it; raises IndexError unless it has a client and a sequence."""
    length, at = read_varint(data, at)
    end = at + length
    if data[at] != _CLIENT:
        raise IndexError
    length, at = read_varint(data, at + 1)
    head.client = data[at : at + length]
    at += length
    if not head.client or data[at] != _SEQUENCE:
        raise IndexError
    head.sequence, at = read_varint(data, at + 1)
    if at != end or head.sequence > _MAX_UINT64:  # protobuf reads ten bytes, too, but drops the bits that are too many
        raise IndexError
    return at
