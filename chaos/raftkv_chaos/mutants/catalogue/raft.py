"""Bugs of the Raft algorithm in raftkv/server/raft, and of the leader's rules for new members."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

JUDGED = "raftkv.server.state.member_changes"
CANDIDATE = "raftkv.server.raft.candidate"
TIMER = "raftkv.server.raft.election_timer"
FOLLOWER = "raftkv.server.raft.follower"
LEADER = "raftkv.server.raft.leader"
LOG = "raftkv.server.raft.log"
NODE = "raftkv.server.raft.node"
PERSISTENCE = "raftkv.server.raft.persistence"
PROGRESS = "raftkv.server.raft.progress"
RAFT = "raftkv.server.raft.raft"
READING = "raftkv.server.raft.reading"
REPLICATION = "raftkv.server.raft.replication"
CHANGES = "raftkv.server.replica.leader.conf_change_queue"
NEWCOMERS = "raftkv.server.replica.leader.pending_voters"

WALK = ("raft", "duels")
RARE = ("duels", "raft")
"""For bugs that random faults find only once in thousands of runs."""
OLD = ("echoes", "duels", "raft")
"""For bugs that need an old message, or an append that our leader would not send."""
PAPER = ("tests:tests/server/raft", "raft")
"""For bugs that only slow a cluster down, which the invariants allow."""

_one = OneEdit(WALK)

ELECTIONS = (
    _one(
        "R2",
        "a vote is sent before it is on disk",
        RAFT,
        "Raft._on_vote",
        "node.send_after_persist(VoteReply(node.node_id, vote.source, node.term, granted=True))",
        "node.send(VoteReply(node.node_id, vote.source, node.term, granted=True))",
    ),
    _one(
        "R2b",
        "a candidate requests votes before its own vote is on disk",
        CANDIDATE,
        "Candidate._request_votes",
        "send = node.send if self._pre_vote else node.send_after_persist",
        "send = node.messages.append if node.durable_term else node.send",
    ),
    _one(
        "R2c",
        "the vote is not stored",
        PERSISTENCE,
        "Persistence.next_persist",
        "HardState(node.term, node.vote, log.commit)",
        "HardState(node.term, 0, log.commit)",
    ),
    _one(
        "R3",
        "messages have a term that is not on disk",
        NODE,
        "NodeState.send",
        "if self.term == self.durable_term:",
        "if self.term:",
    ),
    _one(
        "R3b",
        "a new term is not synced",
        PERSISTENCE,
        "Persistence._must_sync",
        "or node.term != self._last_hard_state.term",
        "",
    ),
    _one(
        "R6",
        "votes are counted by message instead of by node",
        CANDIDATE,
        "Candidate._on_vote_reply",
        "self._votes.setdefault(reply.source, reply.granted)",
        """
        voters = self._node.memberships.current.voters
        free = [voter for voter in voters if voter not in self._votes]
        self._votes.setdefault(free[0] if reply.source in self._votes and free else reply.source, reply.granted)
        """,
        RARE,
    ),
    _one(
        "R7",
        "a longer log counts as more up to date, whatever its last term",
        LOG,
        "Log.is_up_to_date",
        "return (last_term, last_index) >= (self.last_term, self.last_index)",
        "return last_index >= self.last_index",
    ),
    _one(
        "R7b",
        "a log with the later last term does not count as up to date if it is shorter",
        LOG,
        "Log.is_up_to_date",
        "return (last_term, last_index) >= (self.last_term, self.last_index)",
        "return last_term >= self.last_term",
    ),
    Mutant(
        "R8",
        "a vote of an earlier term is counted",
        (
            Edit(
                RAFT,
                "Raft.step",
                "elif message.term < node.term:",
                "elif message.term < node.term and type(message) is not VoteReply:",
            ),
            Edit(
                CANDIDATE,
                "Candidate._on_vote_reply",
                "if reply.pre_vote != self._pre_vote or reply.term != expected_term:",
                "if reply.pre_vote != self._pre_vote or reply.term > expected_term:",
            ),
        ),
        OLD,
    ),
    _one(
        "R26",
        "the rejection of a pre-vote lacks the higher term",
        RAFT,
        "Raft._on_vote",
        "term = vote.term if granted else node.term",
        "term = vote.term if granted else vote.term - 1",
        RARE,
    ),
    _one(
        "R27",
        "a pre-vote increases the term and uses up the vote",
        RAFT,
        "Raft.become_candidate",
        "if not pre_vote:",
        "if node.term or not pre_vote:",
        PAPER,
    ),
    _one(
        "R28",
        "votes of one election are counted in the next",
        CANDIDATE,
        "Candidate.__init__",
        "self._votes = {node.node_id: True}",
        "self._votes = Candidate.__init__.__dict__.setdefault(node, {node.node_id: True})",
    ),
    _one(
        "R29",
        "a leader without its quorum does not step down",
        LEADER,
        "Leader._check_quorum",
        """
        self._transitions.become_follower(self._node.term, NO_NODE)
        return False
        """,
        "return True",
        PAPER,
    ),
    _one(
        "R40",
        "all nodes have the same election timeout",
        TIMER,
        "ElectionTimer.reset",
        "self._timeout = self._rng.randrange(self._election_ticks, 2 * self._election_ticks)",
        "self._timeout = self._election_ticks",
        PAPER,
    ),
)

REPLICATION_BUGS = (
    _one(
        "R1",
        "entries of earlier terms are committed by counting replicas",
        LEADER,
        "Leader._advance_commit",
        "if index <= log.commit or index < self._first_index:",
        "if index <= log.commit:",
        RARE,
    ),
    _one(
        "R4",
        "a follower acknowledges entries before they are on its disk",
        FOLLOWER,
        "Follower._on_append",
        "node.send_after_persist(AppendReply(node.node_id, append.source, node.term, last_matched))",
        "node.send(AppendReply(node.node_id, append.source, node.term, last_matched))",
    ),
    _one(
        "R5",
        "a leader counts itself before the entries are on its own disk",
        REPLICATION,
        "Replication.quorum_match_index",
        "self.peers[voter].match",
        "(self._node.log.last_index if voter == self._node.node_id else self.peers[voter].match)",
    ),
    _one(
        "R8b",
        "an acknowledgement of an earlier term is counted",
        RAFT,
        "Raft.step",
        "elif message.term < node.term:",
        'elif message.term < node.term and type(message).__name__ != "AppendReply":',
        OLD,
    ),
    _one(
        "R9",
        "a follower truncates its log at every append",
        FOLLOWER,
        "Follower._append_new",
        "while known < len(entries) and log.matches(entries[known].index, entries[known].term):",
        "while known < 0:",
    ),
    _one(
        "R10",
        "conflicting entries are kept",
        FOLLOWER,
        "Follower._append_new",
        "while known < len(entries) and log.matches(entries[known].index, entries[known].term):",
        "while known < len(entries) and entries[known].index <= log.last_index:",
    ),
    _one(
        "R11",
        "a follower commits entries beyond those that the append matched",
        FOLLOWER,
        "Follower._on_append",
        "log.commit_to(min(append.commit, last_matched))",
        "log.commit_to(min(append.commit, log.last_index))",
        OLD,
    ),
    _one(
        "R11b",
        "a heartbeat commits entries that the follower may not have",
        REPLICATION,
        "Replication.send_heartbeats",
        "commit = min(progress.match, node.log.commit)",
        "commit = node.log.commit",
    ),
    _one(
        "R12",
        "a follower acknowledges its own last index, whose entry may differ",
        FOLLOWER,
        "Follower._on_append",
        "node.send_after_persist(AppendReply(node.node_id, append.source, node.term, log.commit))",
        "node.send_after_persist(AppendReply(node.node_id, append.source, node.term, log.last_index))",
        OLD,
    ),
    Mutant(
        "R13",
        "an old rejection decreases the match index",
        (
            Edit(
                PROGRESS,
                "Progress.maybe_decrease",
                "if self.state == ProgressState.SNAPSHOT or index <= self.match:",
                "if self.state == ProgressState.SNAPSHOT:",
            ),
            Edit(
                PROGRESS,
                "Progress.maybe_decrease",
                "self.next = max(self.match, min(index - 1, match_hint)) + 1",
                "self.next = min(index - 1, match_hint) + 1",
            ),
        ),
        WALK,
    ),
    Mutant(
        "R37",
        "a late write counts for the entries that replaced its own",
        (
            Edit(
                PERSISTENCE,
                "Persistence.on_persisted",
                "log.persisted()",
                """
                if persist.entries:
                    log.persisting = max(log.persisting, min(persist.entries[-1].index, log.last_index))
                log.persisted()
                """,
            ),
        ),
        WALK,
    ),
    _one(
        "R41",
        "a leader commits entries that only its own disk has",
        LEADER,
        "Leader._advance_commit",
        "index = self.replication.quorum_match_index()",
        "index = log.stable",
    ),
)

MEMBERSHIP_BUGS = (
    _one(
        "R14",
        "membership changes before the leader has committed an entry of its term",
        LEADER,
        "Leader._check_changes",
        """
        if node.log.commit < self._first_index:
            raise ProposalDroppedError("this leader has not committed in its term yet")
        """,
        "",
    ),
    _one(
        "R15",
        "a second membership change is accepted while one is pending",
        LEADER,
        "Leader._check_changes",
        "if len(changes) > 1 or node.memberships.current_index > node.log.commit:",
        "if len(changes) > 1:",
    ),
    _one(
        "R16",
        "a membership change stays effective after its entry was truncated",
        FOLLOWER,
        "Follower._append_new",
        "memberships.truncate(fresh[0].index)",
        "",
    ),
    _one(
        "R17",
        "a removed leader still counts itself",
        REPLICATION,
        "Replication.quorum_match_index",
        "self._node.memberships.current.voters",
        "{*self._node.memberships.current.voters, self._node.node_id} & self.peers.keys()",
    ),
    _one(
        "R18",
        "a learner counts in the quorum",
        REPLICATION,
        "Replication.quorum_match_index",
        "self._node.memberships.current.voters",
        "self._node.memberships.current.voters + self._node.memberships.current.learners",
    ),
    _one(
        "R36",
        "a leader accepts proposals during a leadership transfer",
        LEADER,
        "Leader._check_stays_leader",
        "if self.transfer_target != NO_NODE:",
        "if self.transfer_target != NO_NODE and not node.term:",
        ("tests:tests/server/raft/test_paper_transfer.py", "raft"),
    ),
    _one(
        "R36b",
        "votes for the target of a transfer do not require an up-to-date log",
        RAFT,
        "Raft._on_vote",
        "if vote.term == node.term and free and up_to_date:",
        "if vote.term == node.term and free and (up_to_date or vote.transfer):",
        RARE,
    ),
    _one(
        "R36c",
        "leadership is transferred to a voter that lacks entries",
        LEADER,
        "Leader._maybe_send_timeout_now",
        "if target != NO_NODE and self.replication.peers[target].match == node.log.last_index:",
        "if target != NO_NODE:",
        ("tests:tests/server/raft/test_paper_transfer.py", "raft"),
    ),
)

NEWCOMER_BUGS = (
    _one(
        "R44",
        "a new voter counts in the quorum before it has started",
        JUDGED,
        "",
        "ChangeMember.ADD: ChangeKind.ADD_LEARNER",
        "ChangeMember.ADD: ChangeKind.ADD_VOTER",
        ("sim",),
    ),
    _one(
        "R44b",
        "a new member becomes a voter while it lacks entries",
        NEWCOMERS,
        "PendingVoters.take_ready",
        "if not current.responded or peer.match_index < current.goal:",
        "if not current.responded:",
        ("tests:tests/server/replica/test_pending_voters.py",),
    ),
    _one(
        "R44c",
        "a new member becomes a voter although it may have died meanwhile",
        NEWCOMERS,
        "PendingVoters.take_ready",
        "if not current.responded or peer.match_index < current.goal:",
        "if peer.match_index < current.goal:",
        ("tests:tests/server/replica/test_pending_voters.py",),
    ),
    _one(
        "R44d",
        "a new member never becomes a voter",
        CHANGES,
        "ConfChangeQueue.step",
        "self._let_vote(now)",
        "",
        ("tests:tests/server/replica/test_membership.py",),
    ),
    _one(
        "R45",
        "a learner that has died is promoted",
        CHANGES,
        "_in_sync",
        "return learner in waiting.responded and",
        "return",
        ("tests:tests/server/replica/test_membership.py",),
    ),
    _one(
        "R46",
        "the only voter can be removed while the new member has no vote",
        JUDGED,
        "check_member_change",
        "membership.voters == (member.ID,)",
        "voters(members) == [member.ID]",
        ("tests:tests/server/replica/test_membership.py",),
    ),
)

READ_BUGS = (
    _one(
        "R19",
        "a read is served before the leader has committed an entry of its term",
        LEADER,
        "Leader._start_round",
        "if not self._read_only.waiting or node.log.commit < self._first_index:",
        "if not self._read_only.waiting:",
    ),
    _one(
        "R19b",
        "a new leader appends no entry of its own",
        LEADER,
        "Leader.start",
        "self._append([(EntryKind.NORMAL, data) for data in entries], sum(map(len, entries)))",
        "self._heartbeat_elapsed = 0",
        PAPER,
    ),
    _one(
        "R20",
        "a leader serves reads without confirming its quorum",
        REPLICATION,
        "Replication.quorum_read_round",
        "return quorum_value([self.peers[voter].read_round for voter in self._node.memberships.current.voters])",
        "return max(peer.read_round for peer in self.peers.values())",
    ),
    _one(
        "R21",
        "a read round reuses the number of the previous one",
        READING,
        "ReadOnly.start_round",
        "self._number += 1",
        "self._number += not self._rounds",
    ),
    _one(
        "R21c",
        "the response to an old heartbeat confirms a newer read",
        LEADER,
        "Leader._on_heartbeat_reply",
        "self._read_only.acknowledged_round(reply.context)",
        "self._read_only.latest_round",
        ("sim",),
    ),
    _one(
        "R22",
        "a leader that steps down serves the waiting reads",
        LEADER,
        "Leader.on_exit",
        "self._node.dropped_reads += own_reads",
        "self._node.reads += [ReadState(context, self._node.log.commit) for context in own_reads]",
    ),
    _one(
        "R25",
        "a new leader uses its own commit index as that of the cluster",
        LEADER,
        "Leader.__init__",
        "self._first_index = node.log.last_index + 1",
        "self._first_index = node.log.commit + 1",
    ),
)

SNAPSHOT_BUGS = (
    Mutant(
        "R30",
        "an older snapshot replaces newer state",
        (
            Edit(
                FOLLOWER,
                "Follower._on_install_snapshot",
                "if snapshot.index > log.commit and not log.matches(snapshot.index, snapshot.term):",
                "if snapshot.index != log.commit:",
            ),
            Edit(
                LOG,
                "Log.reset",
                "snapshot.index > self.commit",
                "snapshot.index",
            ),
        ),
        OLD,
    ),
    _one(
        "R35",
        "a snapshot that was lost is never sent again",
        LEADER,
        "Leader.report_snapshot",
        "progress.pending_snapshot = 0",
        "return",
    ),
)

MUTANTS = ELECTIONS + REPLICATION_BUGS + MEMBERSHIP_BUGS + NEWCOMER_BUGS + READ_BUGS + SNAPSHOT_BUGS
IMPOSSIBLE = (
    Impossible(
        "R23",
        "a lease read measures the lease from the response, with a wall clock, or across a leadership transfer",
        "no read relies on a lease: linearizable reads contact a quorum, and bounded staleness counts from the start of a round "
        "(R23b is a similar bug there)",
    ),
)
