"""Decodes the log entries of plain puts and plain transactions."""

from typing import Final

from raftkv._net.wire import read_varint
from raftkv.pb.command import Command, RequestId
from raftkv.server.encoding.kv import PlainPut, read_plain_put
from raftkv.server.encoding.tags import tag_byte
from raftkv.server.encoding.txn import PlainTxn, read_plain_txn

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

    __slots__ = ("at", "auth_revision", "client", "proposal", "proposer", "sequence", "tag", "user")

    def __init__(self, proposer: int, proposal: int) -> None:
        self.proposer = proposer
        self.proposal = proposal
        self.client = b""
        """Of the request id, as `sequence`; empty if there is none."""
        self.sequence = 0
        self.user = ""
        self.auth_revision = 0
        self.tag = 0
        """The tag of the request."""
        self.at = 0
        """The offset of the request."""


def plain_put_after(head: CommandHead, data: bytes) -> tuple[bytes, bytes, int] | None:
    """Key, value and lease of an encoded Command that is a plain put. None: it has an option, or it is another command. Most commands
    are plain puts, and protobuf's parser costs several times as much.
    """
    if head.tag != _PUT_TAG:
        return None
    try:
        return read_plain_put(data, head.at)
    except IndexError:
        return None


def plain_txn_after(head: CommandHead, data: bytes) -> PlainTxn | list[PlainPut] | None:
    """As `plain_put_after`, for a plain transaction (raftkv.server.encoding.txn)."""
    return read_plain_txn(data, head.at) if head.tag == _TXN_TAG else None


def is_plain(data: bytes) -> bool:
    """Returns whether an encoded Command is a plain put or transaction, and thus well formed."""
    head = parse_head(data)
    return head is not None and (plain_put_after(head, data) is not None or plain_txn_after(head, data) is not None)


def parse_head(data: bytes) -> CommandHead | None:
    """The head of a Command that has nothing but its proposal, perhaps a request id and a user, and a put or a transaction."""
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
        head.tag = data[at]
        if head.tag not in (_PUT_TAG, _TXN_TAG) or head.auth_revision > _MAX_UINT64:
            return None
        length, at = read_varint(data, at + 1)
    except IndexError, UnicodeDecodeError:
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
