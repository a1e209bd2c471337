"""Bugs of authorization, from security advisories of etcd or found in raftkv."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

ACCESS = "raftkv.server.state.auth.access"
TESTS = ("tests:tests/server/state/auth/test_access.py",)

_one = OneEdit(TESTS)

MUTANTS = (
    _one(
        "S1",
        "watching all keys from a key on needs permission for that key only",
        ACCESS,
        "_range",
        "return permissions.may_read(request.key, request.range_end)",
        'return permissions.may_read(request.key, request.range_end.rstrip(b"\\0"))',
    ),
    _one(
        "S2",
        "permissions for nested transactions are not checked",
        ACCESS,
        "_operation",
        "return kind is not None and is_allowed(",
        'return kind == "request_txn" or kind is not None and is_allowed(',
    ),
    _one(
        "S3",
        "a put can return the previous value without read permission",
        ACCESS,
        "_put",
        "if not permissions.may_write(request.key) or (request.prev_kv and not permissions.may_read(request.key)):",
        "if not permissions.may_write(request.key):",
    ),
    _one(
        "S3b",
        "a put can attach a key to any user's lease",
        ACCESS,
        "_put",
        "return not request.lease or permissions.may_write_all(lease_keys(request.lease))",
        "return True or bool(lease_keys)",
    ),
    _one(
        "S4",
        "a method without a rule is allowed",
        "raftkv.server.rpc.interceptors",
        "AuthInterceptor.__init__",
        "ACCESS_RULES.get(method.path, AccessRule.DENIED)",
        "ACCESS_RULES.get(method.path, AccessRule.OPEN)",
        ("tests:tests/server/state/auth",),
    ),
    _one(
        "S9",
        "the keys of a lease are returned without read permission",
        ACCESS,
        "_lease_time_to_live",
        "return not request.keys or permissions.may_read_all(",
        "return True or permissions.may_read_all(",
    ),
    _one(
        "S16",
        "permissions are only checked before the proposal",
        "raftkv.server.state.machine",
        "StateMachine._execute",
        "if self.auth.enabled:",
        "if self.auth.enabled and not name:",
        ("tests:tests/server/state/auth/test_authorization.py",),
    ),
    _one(
        "S17",
        "any user can renew any lease (found in raftkv)",
        "raftkv.server.rpc.lease",
        "_KeepAlives.take",
        "self._service.authorizer.check_stream(self._call, request)",
        "pass",
        ("users",),
    ),
    _one(
        "S18",
        "a closed connection ends a lease that another stream has renewed (found in raftkv)",
        "raftkv.server.replica.renewals",
        "Renewals.renew",
        "self._promised_at[lease_id] = self._now()",
        "pass",
        ("users",),
    ),
    _one(
        "S19",
        "a watch outlives its user (found in raftkv)",
        "raftkv.server.watch.stream",
        "WatchStream._keep_if_permitted",
        "reason = self._lost_permission(watcher.request)",
        'reason = text if "denied" in (text := self._lost_permission(watcher.request)) else ""',
        ("users",),
    ),
    _one(
        "S20",
        "revoked tokens outlive a snapshot (found in raftkv)",
        "raftkv.server.state.auth.store",
        "AuthStore.load",
        "self.tokens.revoke_all()",
        "pass",
        ("users",),
    ),
    _one(
        "S21",
        "any user can list all leases (found in raftkv)",
        "raftkv.server.rpc.lease",
        "LeaseService._all",
        "yield from self._check_all_keys(call)",
        "pass",
        ("users",),
    ),
    _one(
        "S22",
        "a member without state serves clients (found in raftkv)",
        "raftkv.server.rpc.interceptors",
        "with_interceptors",
        "if not replica.has_state and needs_state:",
        "if not replica and needs_state:",
        ("users",),
    ),
    Mutant(
        "S23",
        "only the member that gets a change of members authorizes it, by the users that it knows (found in raftkv)",
        (
            Edit("raftkv.server.rpc.interceptors", "with_interceptors", "method.path in AFTER_CATCHING_UP", "False"),
            Edit("raftkv.server.replica.leader.conf_change_queue", "", "if not self._is_allowed(waiting.change):", "if False:"),
        ),
        ("users",),
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
