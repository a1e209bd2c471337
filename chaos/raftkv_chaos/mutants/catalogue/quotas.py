"""Bugs of quotas: usage, checks, and the users to which they apply."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

ACCOUNTING = "raftkv.server.state.mvcc.quota_accounting"
TENANT_QUOTAS = "raftkv.server.state.quotas.tenant_quotas"

SIM = ("training", "tests:tests/server/state/quotas/test_tenant_quotas.py")
"""Most of these bugs appear when leases expire, transactions delete keys, or nodes start from a snapshot."""
ROLES = ("tests:tests/server/state/quotas/test_tenant_quotas.py",)
"""The simulator has no roles."""

_one = OneEdit(SIM)

MUTANTS = (
    _one(
        "Q1",
        "one key more than the quota is accepted",
        TENANT_QUOTAS,
        "TenantQuotas._check",
        "usage.keys + keys > quota.max_keys:",
        "usage.keys + keys > quota.max_keys + 1:",
    ),
    _one(
        "Q2",
        "the last byte of a quota cannot be used",
        TENANT_QUOTAS,
        "TenantQuotas._check",
        "usage.bytes + size > quota.max_bytes:",
        "usage.bytes + size >= quota.max_bytes:",
    ),
    _one(
        "Q3",
        "keys that a transaction deletes still count",
        TENANT_QUOTAS,
        "_PrefixTxnUsage.record",
        "keys = int(encoded is not None) - int(previous is not None)",
        """
        if encoded is None:
            return
        keys = int(encoded is not None) - int(previous is not None)
        """,
    ),
    _one(
        "Q4",
        "a key that is written again counts twice",
        TENANT_QUOTAS,
        "TenantQuotas.put",
        "size = new_bytes - content_bytes(key, previous)",
        "size = new_bytes",
    ),
    _one(
        "Q5",
        "usage is not stored, and is outdated after a restart or a snapshot",
        TENANT_QUOTAS,
        "TenantQuotas.record_usage",
        "self._state.put(Table.STATE, _USE + prefix, _numbers.pack(usage.bytes, usage.keys))",
        "self._state.put(Table.STATE, _USE + prefix, _numbers.pack(usage.bytes, usage.keys)) if usage.keys < 2 else None",
    ),
    _one(
        "Q6",
        "the quota of a role applies to all users",
        TENANT_QUOTAS,
        "TenantQuotas._check",
        "quota.role not in self.roles(self._requester)",
        "self._auth.enabled and not self.roles(self._requester)",
        ROLES,
    ),
    _one(
        "Q7",
        "a transaction is checked change by change, before its deletions free space",
        TENANT_QUOTAS,
        "_PrefixTxnUsage.record",
        "growth.keys += keys",
        """
        growth.keys += keys
        self._quotas._check(prefix, max(0, size), max(0, keys))
        """,
    ),
    _one(
        "Q8",
        "a request that the second quota rejects counts for the first",
        TENANT_QUOTAS,
        "TenantQuotas.put",
        """
        self._check(prefix, size, keys)
        for prefix in prefixes:
        """,
        "self._check(prefix, size, keys)",
    ),
    _one(
        "Q9",
        "of nested prefixes, only the longest is counted",
        TENANT_QUOTAS,
        "PrefixSet.prefixes_of",
        "found.append(prefix)",
        "found = [prefix]",
    ),
    _one(
        "Q10",
        "the cluster's own changes are rejected if a prefix is full",
        "raftkv.server.state.machine",
        "StateMachine._execute",
        "self.quotas.set_requester(command.user if kind.limited else None)",
        "self.quotas.set_requester(command.user)",
    ),
    _one(
        "Q11",
        "existing keys cannot be written if there are more keys than allowed",
        TENANT_QUOTAS,
        "TenantQuotas._check",
        'if keys > 0 and quota.HasField("max_keys")',
        'if quota.HasField("max_keys")',
    ),
    _one(
        "Q12",
        "a new quota counts its prefix as empty",
        TENANT_QUOTAS,
        "TenantQuotas.set",
        "size, keys = yield from self._store.measure(*bounds(quota.prefix, prefix_end(quota.prefix)))",
        "size, keys = yield from self._store.measure(quota.prefix, quota.prefix)",
    ),
    _one(
        "Q13",
        "the size of keys does not include their names",
        ACCOUNTING,
        "content_bytes",
        "return len(key) + number",
        "return number",
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
