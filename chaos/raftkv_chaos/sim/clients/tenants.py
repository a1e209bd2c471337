"""Clients with quotas: they write, delete and let expire keys below prefixes with quotas, change the quotas, and query the usage."""

from raftkv.client.transport.method import Method, Repeat
from raftkv.pb import quota as pb
from raftkv_chaos.sim.checks.translation import Fields, to_bytes
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.knobs import TrainingTraffic

SET = Method("/raftkv.v1.Quotas/Set", pb.SetQuotaResponse)
REMOVE = Method("/raftkv.v1.Quotas/Remove", pb.RemoveQuotaResponse)
GET = Method("/raftkv.v1.Quotas/Get", pb.GetQuotaResponse, Repeat.ALWAYS)
ROOT_PREFIX = "q/"
"""The common prefix of all tenants. It has a quota of its own, so a tenant's keys count for two quotas."""
TENANT_PREFIXES = ("q/a/", "q/b/")
KEYS = 6
JOBS_PREFIX = "/raftkv/rendezvous/"
"""The cluster's own rows, which are counted but never rejected."""


class Tenant(Program):
    """Sends random requests, one at a time."""

    kind = "tenant"
    training_traffic: TrainingTraffic
    leases = 0
    has_set_quotas = False

    async def act(self) -> None:
        if not self.has_set_quotas:
            self.has_set_quotas = True
            for prefix in (*TENANT_PREFIXES[: self.number % 3], ROOT_PREFIX):
                await self._set_quota(prefix)
            return
        choices = (
            (30, self._put),
            (18, self._transaction),
            (14, self._delete),
            (5, self._delete_range),
            (7, self._put_leased),
            (12, self._query_usage),
            (3, self._change_quota),
            (1, self._remove_quota),
            (2, self._compact),
        )
        (act,) = self.rng.choices([act for _, act in choices], [weight for weight, _ in choices])
        await act()

    def key(self) -> str:
        """Returns a random key, usually below a prefix with a quota."""
        prefix = self.rng.choice((*TENANT_PREFIXES, *TENANT_PREFIXES, ROOT_PREFIX, "free/"))
        edges = (prefix, prefix.removesuffix("/") + "0")  # the first key with the prefix, and the first one behind all those
        keys = [*(f"{prefix}{number}" for number in range(KEYS - len(edges))), *edges]
        return keys[self.rng.randrange(KEYS)]

    def value(self) -> str:
        """Returns a unique value of random length."""
        return self.unique() + "." * self.rng.choice((0, 0, 1, 5, 30))

    async def _put(self) -> None:
        await self.do("put", {"key": self.key(), "value": self.value()})

    async def _transaction(self) -> None:
        """Several changes that count as one: a put may use what a delete in the same transaction frees."""
        keys = sorted({self.key() for _ in range(4)})
        first, rest = keys[0], keys[1:]
        self.rng.shuffle(rest)
        drops = tuple(("delete", {"key": key}) for key in rest[:1] if self.rng.random() < 0.5)
        puts = tuple(("put", {"key": key, "value": self.value()}) for key in rest[len(drops) :])
        await self.do(
            "txn",
            {
                "compare": ((first, "version", ">", 0),),
                "success": puts + drops if self.rng.random() < 0.5 else drops + puts,
                "failure": (("put", {"key": first, "value": self.value()}), *puts[:1]),
            },
        )

    async def _delete(self) -> None:
        await self.do("delete", {"key": self.key()})

    async def _delete_range(self) -> None:
        prefix = self.rng.choice(TENANT_PREFIXES)
        await self.do("delete", {"key": prefix, "range_end": f"{prefix}{self.rng.randrange(KEYS)}~"})

    async def _put_leased(self) -> None:
        """Writes keys with a lease that is not renewed, so that its expiry reduces the usage."""
        self.leases += 1
        lease = 2_000_000 + self.number * 1000 + self.leases
        result = await self.do("lease_grant", {"id": lease, "ttl": 2})
        if result is None or "ttl" not in result:
            return
        for _ in range(self.rng.randint(1, 2)):
            await self.do("put", {"key": self.key(), "value": self.value(), "lease": lease})
        if self.rng.random() < 0.2:
            await self.do("lease_revoke", {"id": lease})

    async def _compact(self) -> None:
        found = await self.do("range", {"key": ROOT_PREFIX})
        if found is not None and "revision" in found:
            await self.do("compact", {"revision": max(1, found["revision"] - self.rng.randrange(4))})

    # --- quotas ----------------------------------------------------------------------------------------------------

    async def _change_quota(self) -> None:
        await self._set_quota(self.rng.choice((*TENANT_PREFIXES, ROOT_PREFIX, JOBS_PREFIX)))

    async def _set_quota(self, prefix: str) -> None:
        """Sets random limits, also below the current usage."""
        factor = self.rng.choice((0, 1, 1, 2))
        limits = {"max_keys": factor * self.training_traffic.max_keys, "max_bytes": factor * self.training_traffic.max_bytes}
        if prefix != JOBS_PREFIX and self.rng.random() < 0.5:
            del limits[self.rng.choice(sorted(limits))]
        request = pb.SetQuotaRequest(
            quota=pb.Quota(prefix=to_bytes(prefix), max_keys=limits.get("max_keys"), max_bytes=limits.get("max_bytes"))
        )
        process = self.process
        response = await self.attempt("quota_set", {"prefix": prefix, **limits}, SET, request)
        if response is not None:
            self.recorder.note("ok", process, "quota_set")

    async def _remove_quota(self) -> None:
        prefix = self.rng.choice(TENANT_PREFIXES)
        process = self.process
        request = pb.RemoveQuotaRequest(prefix=to_bytes(prefix))
        response = await self.attempt("quota_remove", {"prefix": prefix}, REMOVE, request)
        if response is not None:
            self.recorder.note("ok", process, "quota_remove")

    async def _query_usage(self) -> None:
        prefix = self.rng.choice((*TENANT_PREFIXES, ROOT_PREFIX))
        process = self.process
        request = pb.GetQuotaRequest(prefix=to_bytes(prefix))
        response = await self.attempt("quota_get", {"prefix": prefix}, GET, request)
        if response is not None:
            result: Fields = {"prefix": prefix, "bytes": response.status.used_bytes, "keys": response.status.used_keys}
            self.recorder.note("ok", process, "quota_get", result)
