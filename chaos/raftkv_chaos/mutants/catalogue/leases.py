"""Bugs of leases: expiry, renewal, and attached keys."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

COMMANDS = "raftkv.server.state.lease.applier"
LESSOR = "raftkv.server.state.lease.lessor"
STORE = "raftkv.server.state.mvcc.store"
LEADER_TASK = "raftkv.server.replica.leader.leader_task"
PRIMARY_LESSOR = "raftkv.server.replica.leader.primary_lessor"
EXPIRY_QUEUE = "raftkv.server.replica.leader.lease_expiry_queue"

LEADER = ("tests:tests/server/replica/test_lease_expiry_queue.py", "tests:tests/server/replica/test_leases.py", "sim")
STATE = ("tests:tests/server/state/lease", "sim")

_one = OneEdit(LEADER)

MUTANTS = (
    _one(
        "L1",
        "expiries proposed by a former leader are valid",
        COMMANDS,
        "_check_term",
        "if leader != entry:",
        "if leader > entry:",
    ),
    _one(
        "L2",
        "a leader renews leases without confirming its leadership",
        PRIMARY_LESSOR,
        "PrimaryLessor._renew",
        "confirmed = self._replica.confirm_leader(source, term)",
        "confirmed = self._replica.read_local(lambda: None)",
    ),
    Mutant(
        "L3",
        "a new leader measures TTLs from the grants instead of its own start",
        (
            Edit(
                PRIMARY_LESSOR,
                "PrimaryLessor.granted",
                """
                if self._task.term == self._replica.term:  # the timers of a past term have missed the revocations in a snapshot
                    self._times.grant(lease, self._task.now())
                """,
                "self._times.grant(lease, self._task.now())",
            ),
            Edit(
                PRIMARY_LESSOR,
                "PrimaryLessor.revoked",
                """
                if self._task.term:
                    self._times.forget(lease_id)
                """,
                "self._times.forget(lease_id)",
            ),
            Edit(
                PRIMARY_LESSOR,
                "PrimaryLessor._begin",
                "if term:",
                "if term and not len(self._times):",
            ),
            Edit(
                PRIMARY_LESSOR,
                "PrimaryLessor._end",
                """
                self._times.clear()
                self._ending
                """,
                "self._ending",
            ),
        ),
        LEADER,
    ),
    _one(
        "L4",
        "a new leader ignores renewals after the last checkpoint",
        EXPIRY_QUEUE,
        "LeaseExpiryQueue._take_up",
        "timed.checkpoint = -1",
        "timed.checkpoint = 0",
    ),
    _one(
        "L4b",
        "a renewal does not invalidate the lease's checkpoint",
        EXPIRY_QUEUE,
        "LeaseExpiryQueue.renew",
        "understated.append(lease_id)",
        "timed.checkpoint = 0",
    ),
    _one(
        "L4c",
        "each new leader gives all leases their full TTL again",
        EXPIRY_QUEUE,
        "_left_s",
        "return lease.remaining_s or lease.ttl_s",
        "return lease.ttl_s",
    ),
    _one(
        "L5",
        "every member expires leases by its own clock",
        LEADER_TASK,
        "LeaderTask.leads",
        "term = replica.term if replica.is_leader and replica.machine.applied_term == replica.term else 0",
        "term = replica.term if replica.machine.applied_term == replica.term else 0",
    ),
    _one(
        "L6",
        "a lease whose expiry is proposed is renewed",
        EXPIRY_QUEUE,
        "LeaseExpiryQueue.renew",
        """
        ending = True
        continue
        """,
        "pass",
    ),
    _one(
        "L6b",
        "a revoked lease is renewed",
        PRIMARY_LESSOR,
        "PrimaryLessor.revoked",
        "if self._task.term:",
        "if not self._task.term:",
    ),
    _one("L7", "a clock jump expires leases", LEADER_TASK, "LeaderTask.now", "return now - self._stalled_s", "return now"),
    _one(
        "L8",
        "a key that was put again without its lease is deleted with it",
        STORE,
        "MvccStore._put",
        "if (lease or key in self._lease_by_key) and not request.ignore_lease:",
        "if lease and not request.ignore_lease:",
        STATE,
    ),
    _one(
        "L9",
        "a put with an unknown lease is accepted",
        STORE,
        "MvccStore._put",
        "raise LeaseNotFoundError",
        "lease = 0",
        STATE,
    ),
    _one(
        "L10",
        "a lease is granted with an id that is in use",
        LESSOR,
        "Lessor.grant",
        """
        if lease_id in self._leases:
            raise LeaseExistsError
        """,
        "",
        STATE,
    ),
    _one(
        "L11",
        "the keys of a revoked lease are deleted one by one",
        COMMANDS,
        "LeaseApplier.revoke",
        "events = yield from self._store.delete_groups([keys])",
        "events = yield from self._store.delete_groups([[key] for key in keys])",
        STATE,
    ),
    _one(
        "L12",
        "expiries wait behind a flood of writes",
        "raftkv.server.replica.replica",
        "Replica.propose_internal",
        "reply = self._proposals.add(body, self._clock.now(), internal=True)",
        "reply = self._proposals.add(body, self._clock.now())",
    ),
    _one(
        "L13",
        "all leases of a new leader expire at the same time",
        EXPIRY_QUEUE,
        "LeaseExpiryQueue._take_over",
        "slot = max(begun + time_s, slot + gap_s)",
        "slot = begun + time_s",
    ),
    _one(
        "L14",
        "a renewal does not extend the lease",
        EXPIRY_QUEUE,
        "_LeaseTimer.renew",
        "self.deadline = now + self.ttl_s",
        "",
    ),
    _one(
        "L15",
        "a lease whose expiry could not be proposed never expires",
        PRIMARY_LESSOR,
        "PrimaryLessor._expire",
        "doomed = self._times.still_ending(self._ending)",
        "doomed = self._times.still_ending(())",
    ),
    _one(
        "L16",
        "a lease outlives the event loop that renewed it",
        "raftkv.client.client",
        "Client._get_dispatcher",
        "self._dispatcher.end_with_loop(self._end_with_loop)",
        "",
        ("tests:tests/client/test_lease_course.py",),
    ),
    _one(
        "L17",
        "a lease is not renewed after the token has expired",
        "raftkv.client.transport.credentials",
        "AuthenticatedStream._renew",
        "if not self._credentials.forget_rejected(error_of(result), self._identity):",
        "if True:",
        ("tests:tests/client/test_authenticated_stream.py",),
    ),
    _one(
        "L18",
        "a lease ends at once with its connection, before its client can be back",
        PRIMARY_LESSOR,
        "PrimaryLessor._shorten",
        "self._times.shorten(lease_id, now + grace_ms / 1000, sender)",
        "self._times.shorten(lease_id, now, sender)",
        ("sim",),
    ),
    _one(
        "L19",
        "a late report of a closed connection ends a lease that its client renews elsewhere",
        EXPIRY_QUEUE,
        "_LeaseTimer.shorten",
        "return self.deadline if self.renewed_by is not None or not self.others else max(self.others.values())",
        "return end",
    ),
    _one(
        "L20",
        "a node that stood still ends a lease whose client has moved to another node (found in raftkv)",
        EXPIRY_QUEUE,
        "_LeaseTimer.renew",
        "self.others[self.renewed_by] = self.deadline",
        "self.others = None",
    ),
    _one(
        "L21",
        "an expiry is repeated for a later grant of the same id (found in raftkv)",
        EXPIRY_QUEUE,
        "LeaseExpiryQueue.still_ending",
        "is not None and timed.ending",
        "is not None and bool(timed)",
        ("users",),
    ),
    _one(
        "L22",
        "no lease expires while the leader has no room for writes (found in raftkv)",
        "raftkv.server.replica.replica",
        "Replica.append_internal",
        "self._raft.append_urgent(proposal.data)",
        "self._raft.propose([(EntryKind.NORMAL, proposal.data)])",
        ("tests:tests/server/replica/test_expiry_under_load.py", "load"),
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
