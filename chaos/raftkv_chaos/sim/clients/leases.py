"""Clients that grant a lease, attach keys, renew it for a while, query it, and let it expire."""

import asyncio
from contextlib import suppress
from typing import Any, Self

from raftkv.errors import RaftKVError
from raftkv.pb import rpc
from raftkv.server.replica.leader import primary_lessor
from raftkv.server.rpc.metadata import DISCONNECT_GRACE
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.calls import RefusedError, SimCaller, SimStream, UnknownOutcomeError
from raftkv_chaos.sim.machine.node import NodeInstance, SimMachine

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


async def renew(caller: SimCaller, machine: SimMachine, lease: int, timeout_s: float) -> int:
    """Sends one keepalive on a new stream. Returns the TTL; 0 if the lease does not exist.

    Raises:
        RefusedError, UnknownOutcomeError: there is no response.
    """
    keepalives = await Keepalives.open(caller, machine, timeout_s)
    try:
        return await keepalives.renew(lease, timeout_s)
    finally:
        keepalives.stream.close()


class Keepalives:
    """A stream for one keepalive at a time."""

    def __init__(self, caller: SimCaller, instance: NodeInstance, metadata: dict[str, str | bytes]) -> None:
        self._response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.stream = SimStream(caller, instance, KEEP_ALIVE, self._on_response, metadata)

    @classmethod
    async def open(cls, caller: SimCaller, machine: SimMachine, timeout_s: float, **metadata: str | bytes) -> Self:
        """Raises RefusedError or UnknownOutcomeError if the node does not respond."""
        if machine.instance is None:
            await caller.expect_refusal(machine, timeout_s)
            raise RefusedError
        return cls(caller, machine.instance, metadata)

    def _on_response(self, message: bytes) -> None:
        if not self._response.done():
            self._response.set_result(message)

    async def renew(self, lease: int, timeout_s: float) -> int:
        """Returns the TTL, or 0. After an UnknownOutcomeError the stream must be closed."""
        response = self._response = asyncio.get_running_loop().create_future()
        self.stream.send_request(rpc.LeaseKeepAliveRequest(ID=lease))
        first_of: list[asyncio.Future[Any]] = [response, self.stream.ended]
        await asyncio.wait(first_of, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if not response.done():
            raise UnknownOutcomeError("no response")
        return rpc.LeaseKeepAliveResponse.FromString(response.result()).TTL


class Leaseholder(Program):
    """Uses one lease after the other."""

    kind = "lease"
    count = 0
    ttl_s = 2
    """The requested minimum; the cluster may grant more."""

    async def act(self) -> None:
        self.count += 1
        lease = self.number * 1000 + self.count
        result = await self.do("lease_grant", {"id": lease, "ttl": self.ttl_s + self.rng.randrange(3)})
        if result is None or "ttl" not in result:
            return
        renewed_at = self.cluster.now()
        for _ in range(self.rng.randrange(3)):
            await self.do("put", {"key": f"leased{self.rng.randrange(4)}", "value": self.unique(), "lease": lease})
        if self.rng.random() < 0.5:
            await self._hold(lease)
        for _ in range(self.rng.randrange(4)):
            if share := self.rng.choice((0.2, 0.4, self.rng.uniform(0.9, 1.1), None)):
                await asyncio.sleep(share * result["ttl"])
            else:
                await self._wait_until_ending(lease, renewed_at + result["ttl"])
            if not self.busy or not await self.keep_alive(lease):
                break
            renewed_at = self.cluster.now()
        if self.rng.random() < 0.2:
            await self.do("lease_revoke", {"id": lease})
        elif self.rng.random() < 0.5:
            await asyncio.sleep(result["ttl"] * self.rng.uniform(0.5, 1.5))
            await self.observe(lease)

    async def _wait_until_ending(self, lease: int, deadline: float) -> None:
        """Returns when the leader has proposed the expiry. Its commit takes milliseconds, which a random wait hardly ever hits."""
        await asyncio.sleep(deadline - primary_lessor.POLL_INTERVAL_S - self.cluster.now())
        while self.cluster.now() < deadline + 2 * primary_lessor.POLL_INTERVAL_S:
            if any(each.instance and lease in each.instance.primary_lessor._ending for each in self.cluster.running()):
                return
            await asyncio.sleep(0.001)

    async def _hold(self, lease: int) -> None:
        """Lets the client renew the lease. What that promises about the lease counts as the response to a keepalive."""
        with suppress(RaftKVError):
            async with self.client.adopt_lease(lease) as held:
                for _ in range(self.rng.randrange(12)):
                    await asyncio.sleep(self.rng.uniform(0.0, 1.0))
                    if (promised_s := held.remaining - self.clock_error_s(held.ttl)) > 0:
                        self.recorder.note("invoke", self.process, "lease_keepalive", {"id": lease})
                        self.recorder.note("ok", self.process, "lease_keepalive", {"id": lease, "ttl": promised_s})

    async def keep_alive(self, lease: int, *, plain: bool = False) -> bool:
        """Renews the lease. False if it has certainly expired. `plain`: on a stream of its own, which does not bind the lease."""
        process = self.process
        self.recorder.note("invoke", process, "lease_keepalive", {"id": lease, "bound": False} if plain else {"id": lease})
        try:
            ttl = await (renew(self.caller, self.target(), lease, self.traffic.timeout_s) if plain else self.renew(lease))
        except (RaftKVError, RefusedError, UnknownOutcomeError) as error:
            self.switch_node()
            self._record_no_response(process, "lease_keepalive", sent=not isinstance(error, RefusedError))
            return True
        self.recorder.note("ok", process, "lease_keepalive", {"id": lease, "ttl": ttl})
        return ttl > 0

    async def renew(self, lease: int) -> int:
        """Sends one keepalive. Returns the TTL; 0 if the lease does not exist."""
        return (await self.client.lease_keep_alive(lease)).TTL

    async def observe(self, lease: int) -> None:
        """Queries the remaining TTL."""
        process = self.process
        self.recorder.note("invoke", process, "lease_time_to_live", {"id": lease})
        try:
            response = await self.client.lease_time_to_live(lease)
        except RaftKVError:
            self.recorder.note("fail", process, "lease_time_to_live")
            return
        self.recorder.note("ok", process, "lease_time_to_live", {"id": lease, "ttl": response.TTL})


class BoundLeaseholder(Leaseholder):
    """Its leases end with its connection, which sometimes closes without a GOAWAY. The client may then reconnect at once."""

    kind = "bound lease"
    _keepalives: Keepalives | None = None
    _current: tuple[int, float] = (0, 0.0)
    """(lease, grace period after a lost connection in seconds)"""

    async def act(self) -> None:
        self.count += 1
        lease = self.number * 1000 + self.count
        if "ttl" not in (await self.do("lease_grant", {"id": lease, "ttl": self.ttl_s}) or {}):
            return
        self._disconnect()  # the stream of a process that was killed
        self._current = (lease, self.rng.choice((0.05, 0.3, 1.0)))
        if self.rng.random() < 0.4:
            await self._renew_in_both_ways(lease)
            return
        while self.busy and await self.keep_alive(lease):
            if self.rng.random() < 0.1:
                break
            await asyncio.sleep(self.rng.uniform(0.0, 0.5))
        self._disconnect()

    async def _renew_in_both_ways(self, lease: int) -> None:
        """The end of the connection must not shorten a plain renewal. No further renewal follows, because it would hide that."""
        for plain in self.rng.sample((True, False), 2):
            await self.keep_alive(lease, plain=plain)
        for _ in range(self.traffic.plain_renewals - 1):
            await asyncio.sleep(self.rng.uniform(0.0, self.ttl_s / 2))
            await self.keep_alive(lease, plain=True)
        self._disconnect()

    async def renew(self, lease: int) -> int:
        if self.rng.random() < 0.4:
            self._disconnect()
        if self._keepalives is None or not self._keepalives.stream.open:
            grace = str(round(1000 * self._current[1]))
            self._keepalives = await Keepalives.open(
                self.caller, self.target(), self.traffic.timeout_s, **{DISCONNECT_GRACE: grace}
            )
        try:
            return await self._keepalives.renew(lease, self.traffic.timeout_s)
        except UnknownOutcomeError:
            self._disconnect()
            raise

    def _disconnect(self) -> None:
        keepalives, self._keepalives = self._keepalives, None
        if keepalives is None or not keepalives.stream.open:
            return
        if self.rng.random() < 0.3:
            keepalives.stream.close()
            return
        lease, grace_s = self._current
        self.recorder.note("receive", self.process, "lease_disconnect", {"id": lease, "grace": grace_s})
        keepalives.stream.disconnect()
