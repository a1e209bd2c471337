"""Keeps a lease alive, for `HeldLease` of the client and for the sessions of recipes.

A task renews the lease every third of its TTL. A timer reports when the lease is at risk or lost. The timer does not depend on the
task, which may be waiting for a server that does not respond.

The holder of a lock must give it up by its own clock, because another may hold it by then. A node of a job need not: its token fences
it, and a cluster without a quorum ends no lease. Such a lease stays at risk until the server responds (`ends_by_clock`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

from raftkv._runtime.clock import suspended_s
from raftkv.errors import RaftKVError
from raftkv.pb import rpc
from raftkv.recipes.lease_term import LeaseState, LeaseTerm
from raftkv.recipes.suspension import on_resume

RETRIES_PER_TTL = 20
"""After a failed renewal, the next one follows after a twentieth of the TTL."""

LeaseResponse = rpc.LeaseGrantResponse | rpc.LeaseKeepAliveResponse


async def request_lease(
    request: Callable[[], Awaitable[LeaseResponse]], *, delay: int = 0, may_repeat: bool = True
) -> tuple[LeaseResponse, float]:
    """Grants or adopts a lease with `request`. Returns the response and the `sent_at` for a `LeaseKeeper` with this `delay`.

    The TTL counts from the first attempt, so after a call that has waited for an election the lease may be at risk or lost from the
    start. Then the request is repeated once. A lease that is left over has no keys, and expires.
    """
    clock = asyncio.get_running_loop().time
    while True:
        sent_at = clock() + suspended_s()
        response = await request()
        sent_at -= suspended_s()  # the machine may have been suspended during the call
        term = LeaseTerm(sent_at=sent_at, ttl=response.TTL - delay)
        if not may_repeat or response.TTL <= 0 or term.state(clock()) is LeaseState.ALIVE:
            return response, sent_at
        may_repeat = False


class LeaseOwner(Protocol):
    """Is notified of the state of its lease, on the event loop."""

    def on_lease_state(self, state: LeaseState) -> None:
        """Called after each renewal, and when the lease is AT_RISK or LOST by the clock."""
        ...

    def on_lease_not_found(self) -> None:
        """Called when the server no longer knows the lease: it has expired or was revoked."""
        ...


class LeaseKeeper:
    """`renew` sends a keepalive and returns the TTL in seconds, or 0 if the lease does not exist."""

    def __init__(
        self,
        owner: LeaseOwner,
        renew: Callable[[], Awaitable[int]],
        *,
        sent_at: float,
        ttl: int,
        delay: int = 0,
        ends_by_clock: bool = True,
    ) -> None:
        """`sent_at`: when the request that granted the lease was sent. `delay`: seconds by which the server's TTL is longer than `ttl`."""
        self.failure: RaftKVError | None = None
        """Why the last renewal failed; None if it succeeded."""
        self.term = LeaseTerm(sent_at=sent_at, ttl=ttl)
        self._owner = owner
        self._renew = renew
        self._delay = delay
        self._ends_by_clock = ends_by_clock
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False
        self.task: asyncio.Task[None] | None = None
        """The task of `start`."""
        self.interrupted = False
        """Whether other code has cancelled that task."""
        self._stop_resume_reports = on_resume(self._report)

    @property
    def state(self) -> LeaseState:
        """ALIVE, AT_RISK or LOST, by the clock."""
        state = self.term.state(self._loop.time())
        return LeaseState.AT_RISK if state is LeaseState.LOST and not self._ends_by_clock else state

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lives at least."""
        return max(0.0, self.term.ends_at - self._loop.time())

    def start(self, create_task: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None] | None]) -> None:
        """Renews the lease in a task until `stop`.

        `asyncio.run` cancels all tasks at once, for example after `sys.exit`, and then waits while the holders clean up. So a new
        task follows when the next renewal is due. If the loop closes before that, no task is left behind.
        """

        def restart(task: asyncio.Task[None]) -> None:
            if task.cancelled() and not self._stopped:
                self.interrupted = True
                self._loop.call_at(self.term.renew_at, self.start, create_task)

        if not self._stopped and (task := create_task(self.run())) is not None:
            self.task = task
            task.add_done_callback(restart)

    async def run(self) -> None:
        """Renews the lease until it is lost. Cancel it, and call `stop`, to end earlier."""
        self._report()
        due = self.term.renew_at
        while not self._stopped:
            await asyncio.sleep(due - self._loop.time())
            self.term.renewal_sent(self._loop.time())
            known_ttl = max(1, self.term.ttl)  # with a TTL of 0, renewals would time out and be repeated without a pause
            deadline = self.term.ends_at if self._ends_by_clock else self._loop.time() + known_ttl * 2 / 3
            try:
                async with asyncio.timeout_at(deadline):
                    ttl = await self._renew()
            except (RaftKVError, TimeoutError) as error:
                self.term.renewal_failed()
                self.failure = error if isinstance(error, RaftKVError) else self.failure
                due = self._loop.time() + known_ttl / RETRIES_PER_TTL
                continue
            if ttl <= 0:
                self._owner.on_lease_not_found()
                return
            self.failure = None
            self.term.renewed(max(1, ttl - self._delay))
            due = self.term.renew_at
            self._report()

    def stop(self) -> None:
        """Stops the reports to the owner, and the task of `start`."""
        self._stopped = True
        if self.task is not None:
            self.task.cancel()
        self._stop_resume_reports()
        if self._timer is not None:
            self._timer.cancel()

    def _report(self) -> None:
        """Reports the state now, and again when it may change."""
        if self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
        now = self._loop.time()
        state = self.term.state(now)
        if state is not LeaseState.LOST:
            self._timer = self._loop.call_at(self.term.next_change_at(now), self._report)
        self._owner.on_lease_state(self.state)
