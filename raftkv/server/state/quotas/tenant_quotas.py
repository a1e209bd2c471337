"""The quotas and their usage as replicated state.

    STATE    "quota/" role's length u16, role, prefix    -> raftkv.v1.Quota
             "quota_use/" prefix                         -> bytes u64, keys u64     one for each prefix that has quotas
             "quota_base/" as for "quota/"               -> bytes u64, keys u64     the usage before the first claim under it
             "quota_claimed"                             -> nothing                 the log has had a `claim`

    usage[prefix] == the live keys under the prefix, and their size with their values, of all users

Quotas are checked when a change is applied, in log order and with the roles at that point, so they are exact and all replicas
reject the same changes. A change is rejected if it increases the usage above the limit. A change that decreases the usage is
always accepted, even if the limit was lowered below the current usage. Prefixes may be nested: a change counts for all of them,
and each of their quotas may reject it.

A quota with a role applies to users with the role, but its usage includes the keys of all users. Quotas limit the puts,
transactions and updates of clients. What the cluster itself changes (the keys of jobs, the end of a lease) is counted and never
rejected, because half of a decision cannot be applied.

The claim of a queue's item (`claims`) may exceed the quotas that cover the item, so that workers can empty a full queue. A tenant
could exchange each claim for another key without a net increase, and claim again. So claims have a limit too: CLAIM_FACTOR times
the quota, or times the usage before the first claim if that is higher.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from struct import Struct

from raftkv.errors import QuotaExceededError, QuotaNotFoundError, TooManyQuotasError
from raftkv.pb.quota import Quota, RemoveQuotaRequest, RemoveQuotaResponse, SetQuotaRequest, SetQuotaResponse
from raftkv.recipes.requests import prefix_end
from raftkv.server.state.auth.store import AuthStore
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.layout import bounds
from raftkv.server.state.mvcc.quota_accounting import content_bytes
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay

MAX_QUOTAS: int = 1000
"""The annotation keeps the compiled build from inlining the value, which the simulator lowers."""
CLAIM_FACTOR = 4
"""An item, its claim and its count of undelivered claims are three keys. The last two are slightly larger than an empty item."""
_QUOTA, _QUOTA_END = b"quota/", b"quota0"
_USE, _USE_END = b"quota_use/", b"quota_use0"
_BASE = b"quota_base/"
_CLAIMED = b"quota_claimed"
_numbers = Struct(">QQ")

QuotaKey = tuple[bytes, str]
"""Prefix and role."""


class PrefixSet:
    """A set of prefixes, which may be nested. A lookup costs one step for each length of prefix, however many prefixes there are."""

    __slots__ = ("_lengths", "_prefixes")

    def __init__(self, prefixes: Iterable[bytes] = ()) -> None:
        self._prefixes = set(prefixes)
        self._lengths = sorted({len(prefix) for prefix in self._prefixes})

    def __bool__(self) -> bool:
        return bool(self._prefixes)

    def covers(self, key: bytes) -> bool:
        """Returns whether the key starts with any of the prefixes."""
        return any(key[:length] in self._prefixes for length in self._lengths)

    def prefixes_of(self, key: bytes) -> list[bytes]:
        """Returns the prefixes that the key starts with, shortest first."""
        found: list[bytes] = []
        size = len(key)
        for length in self._lengths:
            if length > size:
                break
            prefix = key[:length]
            if prefix in self._prefixes:
                found.append(prefix)
        return found


class Usage:
    """The keys under a prefix, and their size with their values."""

    __slots__ = ("bytes", "keys")

    def __init__(self, size: int = 0, keys: int = 0) -> None:
        self.bytes = size
        self.keys = keys


class TenantQuotas:
    """All quotas. Call `load` before anything else, and again after a snapshot was installed."""

    def __init__(self, state: Overlay, store: MvccStore, auth: AuthStore) -> None:
        self._state = state
        self._store = store
        self._auth = auth
        self.quotas: dict[QuotaKey, Quota] = {}
        """Sorted by prefix and role. Read-only."""
        self.usage: dict[bytes, Usage] = {}
        """By prefix. Read-only."""
        self.refused: Counter[QuotaKey] = Counter()
        """The number of changes that each quota has rejected since this process started. Not replicated."""
        self.counting = False
        """Whether there are quotas."""
        self.has_claimed = False
        """Whether a `claim` was ever applied, which shows that all members knew that command."""
        self.changed: Callable[[], None] = lambda: None
        """Called after every change of the quotas."""
        self._prefixes = PrefixSet()
        self._quotas_by_prefix: dict[bytes, list[Quota]] = {}
        self._changed_usage: dict[bytes, None] = {}
        """The prefixes whose usage has changed since `record_usage`."""
        self._requester: str | None = None
        """See `set_requester`."""
        self._claimed_item = b""
        """See `admit_claim`."""
        self._claim_bases: dict[QuotaKey, Usage] = {}
        """The usage before the first claim since the quota was set, or since a writer that it does not limit has added keys or bytes."""

    def load(self) -> None:
        """Loads the quotas and their usage from the table."""
        quotas = [Quota.FromString(row) for _, row in self._state.scan(Table.STATE, _QUOTA, _QUOTA_END)]
        self.quotas = {(quota.prefix, quota.role): quota for quota in quotas}
        uses = self._state.scan(Table.STATE, _USE, _USE_END)
        self.usage = {row[len(_USE) :]: Usage(*_numbers.unpack(value)) for row, value in uses}
        self._changed_usage = {}
        self.has_claimed = self._state.get(Table.STATE, _CLAIMED) is not None
        bases = {name: self._state.get(Table.STATE, _row(name, _BASE)) for name in self.quotas}
        self._claim_bases = {name: Usage(*_numbers.unpack(row)) for name, row in bases.items() if row is not None}
        self._index_quotas()

    def record_usage(self) -> None:
        """Writes the changed usage to the overlay. Call it before the overlay is sealed."""
        for prefix in self._changed_usage:
            usage = self.usage[prefix]
            self._state.put(Table.STATE, _USE + prefix, _numbers.pack(usage.bytes, usage.keys))
        self._changed_usage = {}

    # --- changes of the quotas ----------------------------------------------------------------------------------------

    def set(self, request: SetQuotaRequest) -> SlicedWork[tuple[SetQuotaResponse, Sequence[Event]]]:
        """Sets a quota. The first quota of a prefix counts the present keys.

        Raises:
            TooManyQuotasError: there are MAX_QUOTAS others.
        """
        quota = request.quota
        name = (quota.prefix, quota.role)
        if name not in self.quotas and len(self.quotas) >= MAX_QUOTAS:
            raise TooManyQuotasError
        if quota.prefix not in self.usage:
            size, keys = yield from self._store.measure(*bounds(quota.prefix, prefix_end(quota.prefix)))
            self.usage[quota.prefix] = Usage(size, keys)
            self._changed_usage[quota.prefix] = None
        self.quotas = {**self.quotas, name: quota}
        self._drop_claim_base(name)
        self._state.put(Table.STATE, _row(name), quota.SerializeToString(deterministic=True))
        self._index_quotas()
        response = SetQuotaResponse()
        response.header.revision = self._store.revision
        return response, ()

    def remove(self, request: RemoveQuotaRequest) -> tuple[RemoveQuotaResponse, Sequence[Event]]:
        """Removes a quota. Raises QuotaNotFoundError."""
        name = (request.prefix, request.role)
        if name not in self.quotas:
            raise QuotaNotFoundError
        self.quotas = {known: quota for known, quota in self.quotas.items() if known != name}
        self.refused.pop(name, None)
        self._drop_claim_base(name)
        self._state.delete(Table.STATE, _row(name))
        if all(prefix != request.prefix for prefix, _ in self.quotas):
            del self.usage[request.prefix]
            self._changed_usage.pop(request.prefix, None)
            self._state.delete(Table.STATE, _USE + request.prefix)
        self._index_quotas()
        response = RemoveQuotaResponse()
        response.header.revision = self._store.revision
        return response, ()

    def _index_quotas(self) -> None:
        self.quotas = dict(sorted(self.quotas.items()))
        self._quotas_by_prefix = {}
        for (prefix, _), quota in self.quotas.items():
            self._quotas_by_prefix.setdefault(prefix, []).append(quota)
        self._prefixes = PrefixSet(self._quotas_by_prefix)
        self.counting = bool(self.quotas)
        self._store.quota_accounting = self if self.counting else None
        self.changed()

    # --- usage --------------------------------------------------------------------------------------------------------

    def set_requester(self, user: str | None) -> None:
        """Sets the user whose changes are applied next. Empty: authentication is off; None: the cluster itself, which no quota
        limits.
        """
        self._requester = user
        self._claimed_item = b""

    def admit_claim(self, item: bytes) -> None:
        """Lets the changes until the next `set_requester` exceed the quotas that cover this item. Empty: none."""
        self._claimed_item = item
        if not self.has_claimed:
            self.has_claimed = True
            self._state.put(Table.STATE, _CLAIMED, b"")

    def limits_size(self, key: bytes) -> bool:
        """Returns whether a quota of keys or bytes covers the key, for any role."""
        return any(
            quota.HasField("max_keys") or quota.HasField("max_bytes")
            for prefix in self._prefixes.prefixes_of(key)
            for quota in self._quotas_by_prefix[prefix]
        )

    def roles(self, user: str) -> Sequence[str]:
        """Returns the user's current roles; none while authentication is off."""
        known = self._auth.users.get(user) if self._auth.enabled else None
        return () if known is None else known.roles

    def counts(self, key: bytes) -> bool:
        """As QuotaAccounting."""
        return self._prefixes.covers(key)

    def put(self, key: bytes, new_bytes: int, previous: bytes | None) -> None:
        """As QuotaAccounting."""
        size = new_bytes - content_bytes(key, previous)
        keys = int(previous is None)
        if not size and not keys:
            return
        prefixes = self._prefixes.prefixes_of(key)
        for prefix in prefixes:
            self._check(prefix, size, keys)
        for prefix in prefixes:
            self._add(prefix, size, keys)

    def txn_usage(self) -> _PrefixTxnUsage:
        """As QuotaAccounting."""
        return _PrefixTxnUsage(self)

    def prefixes_of(self, key: bytes) -> list[bytes]:
        """Returns the prefixes with quotas that the key starts with."""
        return self._prefixes.prefixes_of(key)

    def commit(self, growth: Iterable[tuple[bytes, Usage]]) -> None:
        """Counts the keys and bytes that a transaction adds to each prefix, or rejects it."""
        changes = list(growth)
        for prefix, more in changes:
            self._check(prefix, more.bytes, more.keys)
        for prefix, more in changes:
            self._add(prefix, more.bytes, more.keys)

    def _check(self, prefix: bytes, size: int, keys: int) -> None:
        if size <= 0 and keys <= 0:
            return
        usage = self.usage[prefix]
        for quota in self._quotas_by_prefix[prefix]:
            if self._requester is None or (quota.role and quota.role not in self.roles(self._requester)):
                self._drop_claim_base((prefix, quota.role))
                continue
            if self._claimed_item and self._claimed_item.startswith(prefix) and self._claim_fits(quota, usage, size, keys):
                continue
            if keys > 0 and quota.HasField("max_keys") and usage.keys + keys > quota.max_keys:
                raise self._rejection(quota, what="keys", limit=quota.max_keys, used=usage.keys, more=keys)
            if size > 0 and quota.HasField("max_bytes") and usage.bytes + size > quota.max_bytes:
                raise self._rejection(quota, what="bytes", limit=quota.max_bytes, used=usage.bytes, more=size)

    def _claim_fits(self, quota: Quota, usage: Usage, size: int, keys: int) -> bool:
        name = (quota.prefix, quota.role)
        base = self._claim_bases.get(name)
        if base is None:
            base = self._claim_bases[name] = Usage(usage.bytes, usage.keys)
            self._state.put(Table.STATE, _row(name, _BASE), _numbers.pack(base.bytes, base.keys))
        if quota.HasField("max_keys") and usage.keys + keys > CLAIM_FACTOR * max(quota.max_keys, base.keys):
            return False
        return not quota.HasField("max_bytes") or usage.bytes + size <= CLAIM_FACTOR * max(quota.max_bytes, base.bytes)

    def _drop_claim_base(self, name: QuotaKey) -> None:
        if self._claim_bases.pop(name, None) is not None:
            self._state.delete(Table.STATE, _row(name, _BASE))

    def _rejection(self, quota: Quota, *, what: str, limit: int, used: int, more: int) -> QuotaExceededError:
        self.refused[quota.prefix, quota.role] += 1
        return QuotaExceededError(quota.prefix, quota.role, what=what, limit=limit, used=used, more=more)

    def _add(self, prefix: bytes, size: int, keys: int) -> None:
        usage = self.usage[prefix]
        usage.bytes += size
        usage.keys += keys
        self._changed_usage[prefix] = None


class _PrefixTxnUsage:
    """The usage that one transaction adds to each prefix with quotas."""

    __slots__ = ("_growth", "_quotas")

    def __init__(self, quotas: TenantQuotas) -> None:
        self._quotas = quotas
        self._growth: dict[bytes, Usage] = {}

    def record(self, key: bytes, encoded: bytes | None, previous: bytes | None) -> None:
        prefixes = self._quotas.prefixes_of(key)
        if not prefixes:
            return
        size = content_bytes(key, encoded) - content_bytes(key, previous)
        keys = int(encoded is not None) - int(previous is not None)
        for prefix in prefixes:
            growth = self._growth.get(prefix)
            if growth is None:
                growth = self._growth[prefix] = Usage()
            growth.bytes += size
            growth.keys += keys

    def commit(self) -> None:
        self._quotas.commit(self._growth.items())


def _row(name: QuotaKey, folder: bytes = _QUOTA) -> bytes:
    prefix, role = name
    encoded = role.encode()
    return folder + len(encoded).to_bytes(2, "big") + encoded + prefix
