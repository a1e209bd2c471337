"""Bugs of locks and elections."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

CANDIDACY = "raftkv.recipes.candidacy"
HELD = "raftkv.recipes.held"
LINE = "raftkv.recipes.waiters"
QUEUE = "raftkv.recipes.queue"
SIGNAL = "raftkv.recipes.signal"

RIG = ("tests:tests/recipes",)
"""These tests cover these bugs, most of them with random seeds under virtual time."""
AWAY = ("tests:tests/client/test_cluster_away.py",)

_one = OneEdit(RIG)

MUTANTS = (
    _one(
        "E1",
        "a waiter whose key was deleted gets the lock",
        LINE,
        "_look_ahead",
        "if own is None or own.create_revision != place.revision:",
        "if own is not None and own.create_revision < 0:",
    ),
    Mutant(
        "E2",
        "waiters are ordered by mod revision instead of create revision",
        (
            Edit(LINE, "Waiters.youngest_before", "max_create_revision=revision - 1", "max_mod_revision=revision - 1"),
            Edit(
                LINE,
                "Waiters.youngest_before",
                "sort_target=rpc.RangeRequest.CREATE",
                "sort_target=rpc.RangeRequest.MOD",
            ),
        ),
        RIG,
    ),
    _one(
        "E3",
        "a waiter gets the lock when the one before it leaves, although others are ahead",
        LINE,
        "wait_for_turn",
        "await wait_until_deleted(store, before, header.revision)",
        """
        await wait_until_deleted(store, before, header.revision)
        return header
        """,
    ),
    _one(
        "E3b",
        "a waiter at the front gets the lock although its key was deleted together with the holder's",
        LINE,
        "wait_at_front",
        "if deleted == set(ahead):",
        "if deleted >= set(ahead):",
    ),
    _one(
        "E3c",
        "a waiter at the front gets the lock when the one before it gives up",
        LINE,
        "wait_at_front",
        "if deleted == set(ahead):",
        "if deleted == {ahead[-1]} or deleted == set(ahead):",
    ),
    _one(
        "E3d",
        "an old event grants the lock without a read",
        LINE,
        "wait_at_front",
        "return clock() - began < CONFIRM_AFTER_S",
        "return True",
    ),
    _one(
        "E4",
        "unlocking deletes the key even if another client owns it",
        LINE,
        "leave",
        "return await store.txn(txn([created_at(place.key, place.revision)], [delete(place.key)]))",
        "return await store.txn(txn([], [delete(place.key)]))",
    ),
    _one(
        "E4b",
        "a late resignation ends the leadership of the successor",
        CANDIDACY,
        "resign",
        "txn([created_at(place.key, place.revision)], [delete(place.key)])",
        "txn([], [delete(place.key)])",
        RIG,
    ),
    _one(
        "E5",
        "an owner acquires its lock a second time",
        "raftkv.recipes.sessions",
        "Sessions.reject_reentry",
        "if (resource, owner) in self._owners:",
        "if (resource, owner) in self._owners and not owner:",
        ("tests:tests/recipes/test_lock.py",),
    ),
    _one(
        "E6",
        "observers skip leaders that have resigned when they read",
        CANDIDACY,
        "observe",
        "revision = observed.header.revision",
        "revision = 0",
    ),
    _one(
        "E7",
        "a former leader can still proclaim",
        CANDIDACY,
        "proclaim",
        "txn([created_at(place.key, place.revision)], [put(place.key, value, lease)])",
        "txn([], [put(place.key, value, lease)])",
    ),
    _one(
        "E8", "the key of a lock has no lease", LINE, "enter", "[put(key, value, lease), *reads]", "[put(key, value), *reads]"
    ),
    _one(
        "E9",
        "the key of a waiter that gave up remains",
        LINE,
        "withdraw",
        "await store.txn(txn([], map(delete, keys)))",
        "await store.txn(txn([], []))",
    ),
    _one(
        "E10",
        "a lock waits for any key below its name",
        LINE,
        "Waiters.has",
        "if (rest := after_lease(prefix, key_value)) is not None)",
        'if (rest := b"") is not None)',
    ),
    _one(
        "E10b",
        "a lock waits for the members of a party with the same name",
        LINE,
        "",
        '_NUMBER = re.compile(rb"(-[0-9a-f]+)?")',
        '_NUMBER = re.compile(rb"(-[a-z0-9]+)?")',
    ),
    _one(
        "E11",
        "other data below the name of a lock hides earlier waiters",
        LINE,
        "_look_ahead",
        "if before is not None or not ahead.more:",
        "if True:",
    ),
    _one(
        "E12",
        "the notification of a lost lock depends on other callbacks",
        SIGNAL,
        "call_back",
        "except Exception as error:",
        "except ArithmeticError as error:",
    ),
    _one(
        "E13",
        "a lock is free as soon as its holder is lost, without the configured delay",
        "raftkv.recipes.session",
        "open_session",
        "store.grant(ceil(options.ttl) + delay)",
        "store.grant(ceil(options.ttl))",
    ),
    _one(
        "E14",
        "a program is notified of the loss of a lock that it released at its end",
        SIGNAL,
        "Signal.set",
        "if self._set or PROCESS_ENDS.is_set():",
        "if self._set:",
    ),
    _one(
        "E15",
        "a process that was paused briefly believes that it still holds the lock",
        SIGNAL,
        "Signal.is_set",
        "return self._set or self._due()",
        "return self._set",
    ),
    _one(
        "E16",
        "a released lock reports that it is held",
        HELD,
        "Held.check",
        """
        if self._released:
            raise LostError(self.name, RELEASED)
        if self._session.inherited:
            self._session.check(self.name)
        if self._stopping:
        """,
        """
        if self._session.inherited:
            self._session.check(self.name)
        if self._stopping and not self._released:
        """,
    ),
    _one(
        "E17",
        "a lock waits for ever for an unavailable cluster",
        "raftkv.client.client",
        "Client.__init__",
        "self._sessions.limit_calls(TimeLimitedKV(self), self._timeout)",
        "",
        AWAY,
    ),
    _one(
        "E18",
        "a leader resigns when the cluster is unavailable for longer than a request's timeout",
        "raftkv.recipes.election",
        "Election.run",
        "if leadership is not None or not has_led:",
        "if leadership is None or has_led:",
        AWAY,
    ),
    _one(
        "E19",
        "a task that always fails is retried at once and starves the others",
        "raftkv.recipes.queue_job",
        "Job._fail",
        'await calls.txn(txn([self.guard()], [put(self.key, b"", pause)]))',
        "await self._delete_key()",
    ),
    _one(
        "E20",
        "a task that kills its workers is retried for ever",
        QUEUE,
        "Queue._claim_item",
        "if self.retries.is_last(attempts):",
        "if self.retries.is_last(0):",
    ),
    _one(
        "E21",
        "a late client enters a running round of a double barrier",
        "raftkv.recipes.barrier",
        "DoubleBarrier._enter_round",
        "txn([created_at(self._ready, 0)], [put(key",
        "txn([], [put(key",
        ("sim",),
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
