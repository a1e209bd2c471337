"""Bugs of limits: load, sizes and disk space."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

MACHINE = "raftkv.server.state.machine"
PROTOCOL = "raftkv.server.http2.protocol"
PROPOSALS = "raftkv.server.replica.proposals"

_one = OneEdit()

MUTANTS = (
    _one(
        "O1",
        "pending writes are not counted",
        PROPOSALS,
        "Proposals._check_room",
        "if len(self._pending) >= self._limit or",
        "if",
        ("tests:tests/server/replica/test_overload.py",),
    ),
    _one(
        "O1c",
        "pending writes are counted, but not their bytes (found in raftkv)",
        PROPOSALS,
        "Proposals._check_room",
        "or self._pending_bytes + size > MAX_PENDING_BYTES:",
        ":",
        ("tests:tests/server/replica/test_proposals.py",),
    ),
    _one(
        "O1d",
        "large requests that wait for their responses are not counted (found in raftkv)",
        "raftkv.server.http2.calls",
        "ServerCall._hold_until_response",
        """
        load.request_bytes += size
        self._handler_bytes = size
        """,
        "",
        ("tests:tests/server/http2/test_overload.py",),
    ),
    _one(
        "O1b",
        "pending reads are not counted",
        "raftkv.server.replica.read_index",
        "ReadIndexWaiters.add",
        """
        if self._count >= self._limit:
            raise TooManyRequestsError
        self._count += 1
        """,
        "self._count += 1",
        ("tests:tests/server/replica/test_overload.py",),
    ),
    _one(
        "O2",
        "a node whose state lags accepts writes",
        "raftkv.server.replica.replica",
        "Replica.propose",
        "if self._raft.commit - self.machine.applied_index > self.settings.max_apply_gap:",
        "if self._raft.commit < 0:",
        ("tests:tests/server/replica/test_overload.py",),
    ),
    _one(
        "O4",
        "the size of peer frames is not limited",
        "raftkv.server.peer.framing",
        "Deframer._cut",
        "if length > self.limit:",
        "if length < 0:",
        ("tests:tests/server/peer/test_framing.py",),
    ),
    _one(
        "O4b",
        "the size of requests is not limited",
        "raftkv.server.rpc.kv",
        "KVService._write",
        "if len(call.body) > self._limits.max_request_bytes:",
        "if len(call.body) < 0:",
        ("tests:tests/server/rpc/test_checks_of_requests.py", "api"),
    ),
    _one(
        "O4c",
        "a value can grow by appends without a limit (found in raftkv)",
        "raftkv.server.rpc.updates",
        "_AppendLimiter.check",
        "if sizes[key] > MAX_VALUE_BYTES:",
        "if sizes[key] < 0:",
        ("tests:tests/server/replica/test_value_limit.py",),
    ),
    _one(
        "O4d",
        "a backup with a large value cannot be read (found in raftkv)",
        "raftkv.server.storage.snapshot_file",
        "SnapshotFile._frame",
        "if length <= self.size - file.tell() else",
        "if length <= 64 * 1024 * 1024 else",
        ("tests:tests/server/storage/test_snapshot_file.py",),
    ),
    _one(
        "O5",
        "with the alarm NOSPACE, deletions are rejected, too",
        "raftkv.server.state.command",
        "",
        "(4, rpc.DeleteRangeResponse),",
        "(4, rpc.DeleteRangeResponse), needs_space=_always,",
        ("tests:tests/server/state/test_alarms.py",),
    ),
    _one(
        "O6",
        "an alarm disables authentication",
        MACHINE,
        "StateMachine._execute",
        "if self.auth.enabled:",
        "if self.auth.enabled and not self._alarms.raised:",
        ("tests:tests/server/state/auth/test_authorization.py",),
    ),
    _one(
        "O7",
        "the number of operations in a transaction is not limited",
        "raftkv.server.state.mvcc.checks",
        "_check_operations",
        "if operations > max_operations or not max_depth:",
        "if not max_depth:",
        ("tests:tests/server/state/mvcc/test_checks.py",),
    ),
    _one(
        "O8",
        "a request that its client has cancelled is proposed",
        PROPOSALS,
        "Proposals.take_queued",
        "if proposal.reply.done():",
        "if proposal.offers < 0:",
        ("tests:tests/server/replica/test_overload.py",),
    ),
    _one(
        "O9",
        "the server keeps reading from a client that never reads (found in raftkv)",
        PROTOCOL,
        "GrpcProtocol._flush",
        """
        if outbox.congested:
            self._limit_unread(transport, size)
        """,
        "",
        ("tests:tests/server/http2/test_overload.py",),
    ),
    _one(
        "O9b",
        "a closed connection keeps its unread responses (found in raftkv)",
        PROTOCOL,
        "GrpcProtocol._close_transport",
        "if transport.get_write_buffer_size():",
        "if self.peer is None:",
        ("tests:tests/server/http2/test_overload.py",),
    ),
)
IMPOSSIBLE = (Impossible("O3", "the backlog of a watcher is not bounded", "planted as W11b"),)
