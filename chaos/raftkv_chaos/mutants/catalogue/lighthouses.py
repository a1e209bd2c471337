"""Bugs of torchft's lighthouse: members, ids and responses of quorums."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

STATE = "raftkv.server.state.lighthouse.quorums"
RULES = "raftkv.server.state.lighthouse.quorum_rules"
CALLERS = "raftkv.server.replica.pending_quorum_calls"
COORDINATOR = "raftkv.server.replica.leader.quorum_coordinator"

SIM = ("training", "tests:tests/server/state/lighthouse/test_under_faults.py")
RULED = ("tests:tests/server/state/lighthouse/test_quorum.py",)
"""These tests call the function that decides about quorums."""

_one = OneEdit(SIM)

MUTANTS = (
    _one(
        "H1",
        "another membership gets the id of the previous one",
        STATE,
        "LighthouseQuorums.form",
        "before = self._floor if last is None else last.quorum_id",
        "before = self._floor if last is None else last.quorum_id - (len(groups) < len(last.groups))",
    ),
    _one(
        "H2",
        "a failed step does not change the quorum id",
        STATE,
        "LighthouseQuorums.form",
        "or any(member.commit_failures > 0 for member in request.participants):",
        ":",
    ),
    _one(
        "H3",
        "quorum ids restart after a restart or a snapshot",
        STATE,
        "LighthouseQuorums.load",
        'FormedQuorum(fields["quorum_id"], tuple(fields["groups"]), fields["revision"])',
        'FormedQuorum(1, tuple(fields["groups"]), fields["revision"])',
    ),
    _one(
        "H4",
        "the heartbeat timeout is ignored, so dead groups count as alive",
        RULES,
        "compute_quorum",
        "live = {group for group, heard_at in heartbeats.items() if heard_at > oldest}",
        "live = {group for group, heard_at in heartbeats.items() if heard_at > oldest - 1e9}",
    ),
    _one(
        "H5",
        "half of the live groups can form a quorum, and so can the other half",
        RULES,
        "compute_quorum",
        "if 2 * len(waiting) <= len(live):",
        "if 2 * len(waiting) < len(live):",
        RULED,
    ),
    _one(
        "H6",
        "a quorum may have one group less than the minimum",
        RULES,
        "compute_quorum",
        "if len(candidates) < options.min_replicas:",
        "if len(candidates) < options.min_replicas - 1:",
        RULED,
    ),
    _one(
        "H7",
        "a quorum does not wait for missing groups",
        RULES,
        "compute_quorum",
        "now - first < options.join_timeout_ms / 1000:",
        "now - first < 0:",
        RULED,
    ),
    _one(
        "H8",
        "new groups are added to a quorum that was requested with shrink_only",
        RULES,
        "compute_quorum",
        "if previous and any(caller.shrink_only for caller in waiting.values()):",
        "if previous and all(caller.shrink_only for caller in waiting.values()):",
        RULED,
    ),
    _one(
        "H9",
        "a late group receives the previous quorum",
        COORDINATOR,
        "_is_in",
        "return known is not None and (call.member == known.member or call.requested_at < known.requested_at)",
        "return known is not None",
        ("tests:tests/server/state/lighthouse/test_under_faults.py",),
    ),
    _one(
        "H10",
        "of several calls of a group, the last one that reached the leader is used instead of the newest",
        COORDINATOR,
        "QuorumCoordinator._evaluate",
        "if other is None or call.requested_at >= other.requested_at:",
        "if other is None or call.since >= other.since:",
        ("tests:tests/server/state/lighthouse/test_under_faults.py",),
    ),
    _one(
        "H11",
        "a group that is in no quorum receives one",
        COORDINATOR,
        "QuorumCoordinator._propose",
        "request.tickets.extend(ticket for ticket, call in job.calls.items() if call.member.replica_id in chosen)",
        "request.tickets.extend(job.calls)",
        ("tests:tests/server/state/lighthouse/test_under_faults.py",),
    ),
    _one(
        "H12",
        "a new leader does not learn of the waiting groups",
        CALLERS,
        "PendingQuorumCalls._poll",
        "elif leader != self._informed_leader or (now - self._informed_at >= FULL_REPORT_INTERVAL_S and (self._calls or self._leader_has_calls)):",
        "elif self._informed_leader == NO_NODE:",
    ),
    _one(
        "H13",
        "decisions of a former leader are valid",
        STATE,
        "LighthouseQuorums.form",
        """
        if request.term != term:
            raise NotLeaderError
        """,
        "",
        ("tests:tests/server/state/lighthouse/test_lighthouses.py",),
    ),
    _one(
        "H14",
        "a new leader counts silent groups as dead at once",
        COORDINATOR,
        "QuorumCoordinator._job",
        "job.heartbeats.update(dict.fromkeys(groups, self._began))",
        "job.heartbeats.update(dict.fromkeys(groups, 0.0))",
        ("tests:tests/server/state/lighthouse/test_under_faults.py",),
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
