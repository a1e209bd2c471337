"""Which commands of the log the other members know.

A member stops at a command that it does not know. So a command that the last release lacks is proposed only if every member has
reported that it knows it. A report holds until the connection to its member is lost, because the member may return with another version.
"""

from typing import Final

from raftkv.pb.command import Command
from raftkv.server.peer.rpc import PeerMethod, PeerRpc
from raftkv.server.raft.quorum import is_quorum
from raftkv.server.reply import Reply
from raftkv.server.state.command import CommandType
from raftkv.server.state.machine import StateMachine

TIMEOUT_S: Final = 3.0
NEWEST: Final = max(field.number for field in Command.DESCRIPTOR.oneofs_by_name["body"].fields)
"""The newest command of this version, by its number in command.Command. Numbers grow, so it knows all lower ones."""


class KnownCommands:
    """One node's knowledge of the others."""

    def __init__(self, machine: StateMachine, peer_rpc: PeerRpc) -> None:
        self._machine = machine
        self._peer_rpc = peer_rpc
        self._newest: dict[int, int] = {}
        """The newest command of each member that has responded on its present connection."""
        self._requested: set[int] = set()
        peer_rpc.register(PeerMethod.NEWEST_COMMAND, self._answer)

    def by_quorum(self, command: CommandType) -> bool:
        """Whether a quorum of the voters knows a command."""
        voters = self._machine.membership.voters
        return is_quorum(sum([self.by(voter, command) for voter in voters]), voters)

    def by_all(self, command: CommandType, *, is_in_log: bool) -> bool:
        """Whether all members know a command. `is_in_log`: all have known it before, so a missing report is not awaited."""
        return all(self.by(member, command) or (is_in_log and member not in self._newest) for member in self._machine.members)

    def by(self, member: int, command: CommandType) -> bool:
        """Whether one member knows a command. False while it is unreachable."""
        return bool(self._newest.get(member, 0) >= Command.DESCRIPTOR.fields_by_name[command.name].number)

    def poll(self) -> None:
        """Requests the missing reports."""
        for member in self._machine.members:
            if member not in self._newest and member not in self._requested:
                self._request(member)

    def forget(self, member: int) -> None:
        """Drops the report of a member whose connection is lost."""
        self._newest.pop(member, None)

    def _request(self, member: int) -> None:
        self._requested.add(member)

        def on_response(reply: Reply[bytes]) -> None:
            self._requested.discard(member)
            if reply.exception() is None:
                self._newest[member] = int.from_bytes(reply.result(), "big")

        self._peer_rpc.call(member, PeerMethod.NEWEST_COMMAND, b"", TIMEOUT_S).add_done_callback(on_response)

    @staticmethod
    def _answer(_body: bytes, _source: int) -> Reply[bytes]:
        reply: Reply[bytes] = Reply()
        reply.set_result(NEWEST.to_bytes(2, "big"))
        return reply
