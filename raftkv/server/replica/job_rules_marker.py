"""Gets the marker of the job rules (raftkv.server.state.jobs.rules) into the log, ahead of this member's changes of jobs.

leader      begins its term with the marker. A quorum knows that command, because older members cannot vote for it
follower    proposes it once a quorum has reported that it knows it. A leader of 0.9 would wait for all members
both        hold back the proposals that may change a job until the marker is applied

After a restore, the entry that finishes it (raftkv.server.state.restoration) precedes the marker.
"""

from typing import Final

from raftkv.errors import ProposalDroppedError
from raftkv.pb.command import FinishRestore
from raftkv.pb.rendezvous import JobRules
from raftkv.server.raft.messages import EntryKind
from raftkv.server.replica.components import ReplicaComponents, ReplicaSettings
from raftkv.server.replica.known_commands import KnownCommands
from raftkv.server.replica.proposals import Proposals
from raftkv.server.state.command import FINISH_RESTORE, LEASE_REVOKE, NODE_REPORTS, REJOIN, RENDEZVOUS, SET_JOB_RULES_9, body
from raftkv.server.state.jobs import rules
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.restoration import EPOCH_UNIX_S, REVISIONS_PER_S

_MAY_CHANGE_JOBS: Final = tuple(command.tag for command in (RENDEZVOUS, REJOIN, NODE_REPORTS, LEASE_REVOKE))


def marker_command(max_jobs: int) -> bytes:
    """The encoded command. A later one only changes the limit of jobs."""
    return body(SET_JOB_RULES_9, JobRules(version=rules.VERSION, max_jobs=max_jobs).SerializeToString())


def _finish_of_restore(machine: StateMachine, unix_s: float) -> list[bytes]:
    """The command that must be the first entry of a restored cluster, if this member has applied none yet."""
    request = FinishRestore(revision=int((unix_s - EPOCH_UNIX_S) * REVISIONS_PER_S))
    return (
        [body(FINISH_RESTORE, request.SerializeToString())] if machine.restoration.is_unfinished(machine.applied_index) else []
    )


class JobRulesMarker:
    """Runs on every node; active until the marker is applied there."""

    def __init__(
        self, components: ReplicaComponents, settings: ReplicaSettings, proposals: Proposals, known_commands: KnownCommands
    ) -> None:
        self._raft = components.raft
        self._machine = components.machine
        self._clock = components.clock
        self._proposals = proposals
        self._known_commands = known_commands
        self._command = marker_command(settings.max_jobs)
        self._preceding = _finish_of_restore(components.machine, settings.started_unix_s)
        self._retry_s = settings.election_timeout_s
        self._retry_at = self._clock.now()
        self.pending: bool = not self._machine.rendezvous.has_marker
        """Whether `hold_back` and `step` must be called."""
        self._raft.begin_terms_with(*self._preceding, *[self._command] * self.pending)

    def hold_back(self, command_body: bytes) -> None:
        """Call it right after the proposal was added."""
        if command_body.startswith(_MAY_CHANGE_JOBS):
            self._proposals.hold_newest()

    def step(self) -> bool:
        """Call it after entries were applied. Returns whether the held proposals are queued again."""
        if self._machine.rendezvous.has_marker:
            self.pending = False
            self._raft.begin_terms_with(*self._preceding)
            self._proposals.release_held()
            return True
        is_current = self._machine.applied_term == self._raft.term  # so the leader has begun its term without the marker
        if is_current and self._clock.now() >= self._retry_at and self._known_commands.by_quorum(SET_JOB_RULES_9):
            try:
                self._raft.propose([(EntryKind.NORMAL, self._command)])
            except ProposalDroppedError:
                return False
            self._retry_at = self._clock.now() + self._retry_s
        return False
