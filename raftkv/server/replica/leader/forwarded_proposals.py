"""Checks proposals that other nodes forward to the leader, before they are appended to the log.

The node that forwards a command has checked that it can be decoded (raftkv.server.replica.proposals). But that node may be
broken, of a later version, or compromised, and an entry that cannot be applied would stop all replicas, at every start. So the
leader drops everything that it cannot decode, that it does not know, or that only the leader itself may write: membership
changes and rejections. The proposer gets no response, as for any lost proposal.
"""

import structlog
from google.protobuf.message import DecodeError

from raftkv.pb.command import ChangeMember, Command
from raftkv.server.encoding.command import is_plain
from raftkv.server.raft.messages import EntryKind, Propose

log = structlog.get_logger(__name__)

_ACTIONS = frozenset(ChangeMember.Action.values())


def drop_invalid_proposals(message: Propose) -> Propose:
    """Removes the proposals that must not be appended as they are. Returns the message itself if there are none."""
    good = [proposal for proposal in message.proposals if _is_command(*proposal)]
    if len(good) == len(message.proposals):
        return message
    dropped = len(message.proposals) - len(good)
    log.warning("invalid proposals from peer dropped", peer=f"{message.source:x}", count=dropped)
    return Propose(message.source, message.target, message.term, tuple(good))


def is_valid_conf_change(data: bytes) -> bool:
    """Whether a forwarded membership change can be decoded, and has a known action."""
    command = _read(data)
    return command is not None and command.WhichOneof("body") == "change_member" and command.change_member.action in _ACTIONS


def _is_command(kind: EntryKind, data: bytes) -> bool:
    if kind != EntryKind.NORMAL or not data:
        return False
    if is_plain(data):
        return True
    command = _read(data)
    return command is not None and command.WhichOneof("body") not in {None, "change_member"}


def _read(data: bytes) -> Command | None:
    """Decodes a command. Returns None if that fails, or if the command has a rejection."""
    try:
        command = Command.FromString(data)
    except DecodeError:
        return None
    return None if command.refusal else command
