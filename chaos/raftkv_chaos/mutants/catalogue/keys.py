"""Bugs of the key-value store: revisions, ranges, transactions, compaction, and differences between replicas."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

MACHINE = "raftkv.server.state.machine"
TABLE = "raftkv.server.state.request_ids"
LESSOR = "raftkv.server.state.lease.lessor"
CHECKS = "raftkv.server.state.mvcc.checks"
COMPACTION = "raftkv.server.state.mvcc.compaction"
HASHING = "raftkv.server.state.mvcc.hashing"
LAYOUT = "raftkv.server.state.mvcc.layout"
RANGES = "raftkv.server.state.mvcc.ranges"
READABLE_STORE = "raftkv.server.state.mvcc.readable_store"
STORE = "raftkv.server.state.mvcc.store"
TRANSACTION = "raftkv.server.state.mvcc.write_txn"
TXN = "raftkv.server.state.mvcc.txn"
KV = "raftkv.server.rpc.kv"
OVERLAY = "raftkv.server.storage.overlay"

TESTS = ("tests:tests/server/state/mvcc", "tests:tests/server/state/test_same_on_every_replica.py", "sim")

_one = OneEdit(TESTS)


REVISIONS = (
    _one(
        "K1",
        "the progress of the version GC is stored before its deletions",
        STORE,
        "MvccStore.collect_garbage",
        "target = self.compact_revision",
        """
        target = self.compact_revision
        begin, self._gc_cursor = self._gc_cursor, (target, 0)
        self.record_metadata()
        self._gc_cursor = begin
        yield
        """,
    ),
    _one(
        "K1c",
        "the space that the version GC freed is not stored with its deletions",
        STORE,
        "MvccStore._walk",
        """
        self.size_in_use -= freed
        self.record_metadata()
        """,
        "self.size_in_use -= freed",
    ),
    _one(
        "K1b",
        "the revision is not stored with the changes that created it",
        MACHINE,
        "StateMachine.record_progress",
        "self.store.record_metadata()",
        "",
    ),
    _one(
        "K2",
        "compaction at the revision of a deletion removes the deletion",
        COMPACTION,
        "_deletable_versions",
        "if kind == DELETE and decode_revision(row)[0] < target:",
        "if kind == DELETE and decode_revision(row)[0] <= target:",
    ),
    _one(
        "K2b",
        "compaction removes the newest version at its revision",
        COMPACTION,
        "gc_step",
        "encode_revision(target + 1, 0))",
        "encode_revision(target + 2, 0))",
    ),
    Mutant(
        "K4",
        "each operation of a transaction has its own revision",
        (
            Edit(
                TRANSACTION,
                "WriteTxn.revision",
                "return self.base_revision + 1 if self.events else self.base_revision",
                "return self.base_revision + len(self.events)",
            ),
            Edit(
                TRANSACTION,
                "WriteTxn._stage",
                "main = self.base_revision + 1",
                "main = self.base_revision + 1 + len(self.events)",
            ),
        ),
        TESTS,
    ),
    Mutant(
        "K8",
        "an empty transaction or deletion increases the revision",
        (
            Edit(
                TRANSACTION,
                "WriteTxn.revision",
                "return self.base_revision + 1 if self.events else self.base_revision",
                "return self.base_revision + 1",
            ),
            Edit(STORE, "MvccStore._commit", "if transaction.events:", "if transaction.base_revision:"),
        ),
        TESTS,
    ),
    _one(
        "K9",
        "the version of a key that was deleted and created again continues",
        STORE,
        "MvccStore._put",
        "encoded = next_version(request, previous, main)",
        """
        versions = self._state.scan(_HISTORY, version_prefix(key), version_prefix(key) + b"\\xff" * 12, reverse=True)
        older = previous if previous is not None else next((value for _, value in versions if value), None)
        encoded = next_version(request, older, main)
        """,
    ),
    _one(
        "K9b",
        "a transaction leaves the old version of a key in the index",
        STORE,
        "MvccStore._commit",
        "if encoded is not None:",
        "if encoded is not None and key not in transaction.leases and len(transaction.staged) == 1:",
        ("sim",),
    ),
    _one(
        "K17",
        "the hash of a revision includes later ones",
        HASHING,
        "_RetainedVersions.filter",
        "if main >= self._end:",
        "if main < self._low[:0]:",
    ),
    _one(
        "K17b",
        "the hash depends on which versions were already deleted",
        HASHING,
        "_RetainedVersions.filter",
        "self._older = row if row[1] else None",
        "self._older = row",
    ),
)

TRANSACTIONS = (
    _one(
        "K3",
        "the comparisons of a transaction are evaluated on the node that proposes it",
        KV,
        "KVService.txn",
        "self._quota.check_txn(request, len(call.body))",
        """
        from raftkv.server.state.mvcc.txn import simple_branch

        decided = simple_branch(request, self._replica.store._state)
        if decided is not None:
            call.body = rpc.TxnRequest(success=decided[1]).SerializeToString()
        self._quota.check_txn(request, len(call.body))
        """,
        ("sim",),
    ),
    Mutant(
        "K5",
        "a failed transaction leaves a part of its writes",
        (
            Edit(TXN, "run_txn", "_check_ranges(transaction, path)", ""),
            Edit(
                STORE,
                "MvccStore._txn",
                """
                finally:
                    transaction.release()
                """,
                """
                except (CompactedError, FutureRevisionError):
                    transaction.release()
                    self._commit(transaction)
                    raise
                transaction.release()
                """,
            ),
        ),
        TESTS,
    ),
    _one(
        "K7",
        "whether a read in a transaction is compacted depends on the node's version GC",
        STORE,
        "MvccStore._transaction",
        "WriteTxn(self._state, self._index, base_revision, self.compact_revision, self._lease_by_key)",
        "WriteTxn(self._state, self._index, base_revision, self.finished_compact_revision, self._lease_by_key)",
    ),
    _one(
        "K15",
        "a read sees an unfinished transaction",
        TRANSACTION,
        "WriteTxn._stage",
        "self._live[key] = encoded",
        """
        self._live[key] = encoded
        self._state.merge({_LIVE: {key: encoded}})
        """,
    ),
    _one(
        "K16",
        "a transaction may put a key twice",
        CHECKS,
        "_changed_keys",
        """
        if len(own_puts) < len(own):
            raise DuplicateKeyError
        """,
        "",
        ("tests:tests/server/state/mvcc/test_checks.py",),
    ),
    _one(
        "K18",
        "the previous value of a key that a transaction changed twice is the intermediate one",
        TRANSACTION,
        "WriteTxn._stage",
        "before = None if kind == CREATE else self._reader.get(_LIVE, key) if key in self._live else previous",
        "before = previous",
    ),
    _one(
        "K18b",
        "a key that a transaction deleted and created again has a previous value (found in raftkv)",
        TRANSACTION,
        "WriteTxn._stage",
        "before = None if kind == CREATE else self._reader.get(_LIVE, key) if key in self._live else previous",
        "before = self._reader.get(_LIVE, key) if key in self._live else previous",
    ),
)

ANSWERS = (
    _one(
        "K12",
        "a long read returns the revision at its end instead of its start",
        READABLE_STORE,
        "ReadableStore.range",
        "return begin(_range(read_view, request, pieces, limit))",
        """
        def labelled() -> SlicedWork[RangeResponse]:
            answer = yield from _range(read_view, request, pieces, limit)
            answer.header.revision = self.revision
            return answer

        return begin(labelled())
        """,
    ),
    _one(
        "K13",
        "`more` is set although the limit fits exactly",
        RANGES,
        "_collect_sorted",
        "response.more = 0 < limit < matching",
        "response.more = 0 < limit <= matching",
    ),
    _one(
        "K13b",
        "the limit is ignored in descending order",
        RANGES,
        "_select",
        "order = request.sort_order",
        "order = request.sort_order; limit *= order != RangeRequest.DESCEND",
    ),
    _one(
        "K13d",
        "a descending range with a limit reads a whole slice of rows",
        RANGES,
        "_Selection.wanted",
        "if self.passes is None else",
        "if self.passes is None and not self.reverse else",
        ("sim",),
    ),
    _one(
        "K13e",
        "a descending range with a limit at an old revision counts only the rows that it has read",
        RANGES,
        "_select",
        "max_rows=limit + 1 if limit and",
        "max_rows=limit + 1 if limit and order != RangeRequest.DESCEND and",
        ("tests:tests/server/state/mvcc", "api"),
    ),
    _one(
        "K13c",
        "the count is that of an old revision instead of the current one",
        "raftkv.server.state.mvcc.old_revision",
        "read_changes",
        "kind == DELETE) - (kind == CREATE)",
        "kind == DELETE)",
    ),
    _one(
        "K14",
        "a range end of one zero byte is treated as a normal key",
        LAYOUT,
        "bounds",
        'return key, None if range_end == b"\\0" else range_end',
        "return key, range_end",
    ),
    _one(
        "K14b",
        "the end of a prefix that ends in ff is wrong",
        "raftkv.recipes.requests",
        "prefix_end",
        'stem = prefix.rstrip(b"\\xff")',
        'stem = prefix if prefix[-1:] < b"\\xff" else prefix[:-1] + b"\\xfe"',
        ("tests:tests/recipes/test_requests.py",),
    ),
    _one(
        "K19",
        "an old version is read at the revision before",
        RANGES,
        "_get",
        "get_at_revision(read_view.reader(), version_prefix(key), at)",
        "get_at_revision(read_view.reader(), version_prefix(key), at - 1)",
    ),
    _one(
        "K20",
        "rows are dropped from memory before they are on disk",
        OVERLAY,
        "Overlay.seal",
        "self._sealed.append(_Layer(rows, self._pending_changes, self._pending_size))",
        """
        self._sealed.append(_Layer(rows, self._pending_changes, self._pending_size))
        for table in rows:
            self._stacks[table][1] = {}
        """,
    ),
)

REPLICAS = (
    _one(
        "K6",
        "a client retries a write with a new request id",
        "raftkv.client.transport.retry",
        "RequestIds.text",
        'return f"{self._client}-{sequence}".encode()',
        """
        self._texts = getattr(self, "_texts", 2**40) + 1
        return f"{self._client}-{self._texts}".encode()
        """,
        (
            "tests:tests/client/test_failover.py",
            "tests:tests/client/test_request_id.py",
            "tests:tests/client/test_retry.py",
            "tests:tests/client/test_keys.py",
        ),
    ),
    _one(
        "K6b", "request ids are not looked up", TABLE, "RequestTable.find", "if not entry.recorded >> age & 1:", "if age >= 0:"
    ),
    _one(
        "K6c",
        "a response is kept in memory but not stored",
        TABLE,
        "RequestTable._record",
        "self._state.put(",
        "self._state.delete(_REQUESTS, _row(client, sequence)) if sequence % 2 else self._state.put(",
    ),
    _one("K10", "the keys of a lease are in hash order", LESSOR, "Lessor.keys", "sorted(lease.keys)", "list(lease.keys)"),
    _one(
        "K10b",
        "deletions are in the order of memory addresses",
        TRANSACTION,
        "WriteTxn.delete_range",
        "for key, previous in deleted:",
        "for key, previous in sorted(deleted, key=id):",
    ),
    Mutant(
        "K11",
        "each member decides about NOSPACE by its own size",
        (
            Edit(
                MACHINE, "StateMachine._execute", "if self._alarms.raised:", "if self.store.size_in_use or self._alarms.raised:"
            ),
            Edit(
                MACHINE,
                "StateMachine._check_alarms",
                "if self._alarms.no_space and",
                "if (self._alarms.no_space or self.store.size_in_use > 4000) and",
            ),
        ),
        TESTS,
    ),
)

MUTANTS = REVISIONS + TRANSACTIONS + ANSWERS + REPLICAS
IMPOSSIBLE: tuple[Impossible, ...] = ()
