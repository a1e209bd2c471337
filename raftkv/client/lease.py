"""Leases: the client's methods for them, and `HeldLease`, a lease that is kept alive during an `async with` block."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from math import isinf
from types import TracebackType
from typing import Any, Literal, Self

from raftkv.client.client_part import ClientPart
from raftkv.client.exit_handlers import HELD_LEASES, REVOKE_TIMEOUT_S
from raftkv.client.transport.channel import StreamCall, error_of
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.lease_keepalive import LeaseRenewer
from raftkv.client.transport.method import (
    LEASE_GRANT,
    LEASE_KEEP_ALIVE_PATH,
    LEASE_LEASES,
    LEASE_REVOKE,
    LEASE_TIME_TO_LIVE,
    NAMED_LEASE_GRANT,
)
from raftkv.client.transport.reconnecting_stream import NEEDS_LEADER
from raftkv.client.transport.retry import REJECTED_UNPROCESSED, backoff
from raftkv.errors import (
    ClientClosedError,
    ConnectError,
    ConnectionBrokenError,
    DeadlineExceededError,
    LeaseExistsError,
    LeaseLostError,
    RaftKVError,
)
from raftkv.pb import rpc
from raftkv.recipes.arguments import LeaseId, optional_grace, whole, whole_ttl
from raftkv.recipes.arguments import lease_id as id_of
from raftkv.recipes.lease_keeper import LeaseKeeper, LeaseResponse, request_lease
from raftkv.recipes.lease_term import LeaseState
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import EXITING, INHERITED, LOOP_ENDED, REVOKED_AT_EXIT
from raftkv.recipes.signal import call_back, subscribe

Observer = Callable[[LeaseState], object]
_LOG = ClientLogger("lease")


class ClockedEvent(asyncio.Event):
    """An event that also counts as set while `due` is true, so it is right after a pause of the process, before any timer has run."""

    def __init__(self, due: Callable[[], bool]) -> None:
        super().__init__()
        self._due = due

    def is_set(self) -> bool:
        """Whether the event is set, or due by the clock."""
        return super().is_set() or self._due()

    async def wait(self) -> Literal[True]:
        """Returns when the event is set, or at once if it is due."""
        return True if self._due() else await super().wait()


class HeldLease:
    """A lease that this process keeps alive. Keys that are put with its id are deleted when it ends.

    async with client.lease(10) as lease:
        await client.put("worker/3", "10.0.0.3", lease=lease.id)
        ...

    It is renewed every third of its TTL. `alive`, `remaining` and the `is_set` of the events use the clock, so they are right
    even if the event loop was blocked. `at_risk`, `lost` and `ended` are events; `observe` registers a callback. A lost lease
    never comes back.

    A forked child does not hold the parent's leases: there they count as lost, and leaving the block does not revoke them.
    """

    def __init__(
        self,
        calls: LeaseMethods,
        session: Callable[[], CallDispatcher],
        *,
        ttl: int,
        lease_id: int,
        adopt: bool,
        revoke: bool,
        disconnect_grace: float | None = None,
    ) -> None:
        self.id = lease_id
        """0 until the lease is granted, unless the caller chose an id."""
        self.ttl = ttl
        """The TTL in seconds: the granted one, or the requested one before the lease is granted."""
        self.at_risk = ClockedEvent(lambda: self.state is LeaseState.AT_RISK)
        """Set while the lease has not been renewed for two thirds of its TTL."""
        self.lost = ClockedEvent(lambda: self.state is LeaseState.LOST)
        """Set when the lease is lost, which is final; not set when this client revokes it."""
        self.ended = ClockedEvent(lambda: self.state in {LeaseState.LOST, LeaseState.REVOKED})
        """Set when the lease is lost or revoked."""
        self._ends_by_clock = True
        """False for the node of a job (raftkv.client.jobs.participant.node_lease)."""
        self._loss: LeaseLostError | None = None
        self._calls = calls
        self._make_dispatcher = session
        self._adopt = adopt
        self._revoke = revoke
        self._disconnect_grace = disconnect_grace
        self._dispatcher: CallDispatcher | None = None
        self._renewer: LeaseRenewer
        self._keeper: LeaseKeeper
        self._renewing = False
        self._state = LeaseState.NEW
        self._observers: dict[object, Observer] = {}

    # --- start and end

    async def open(self) -> None:
        """Grants the lease, or renews the adopted one, and starts to keep it alive. Raises LeaseLostError, RequestError."""
        if self._state is not LeaseState.NEW:
            raise RuntimeError("a lease can be opened only once")
        if self._revoke:
            HELD_LEASES.handle_signals()  # before the wait for the cluster, in which process 1 would ignore SIGTERM
        dispatcher = self._dispatcher = self._make_dispatcher()
        response, sent_at = await self._grant_or_adopt()
        self.id, self.ttl = response.ID, response.TTL
        self._renewer = LeaseRenewer(self.id, self.ttl, dispatcher.keepalives(), dispatcher.loop)
        try:
            self._renewer.bind(dispatcher.keepalives(self._disconnect_grace), self._on_keepalives_ended)
        except BaseException:
            self._renewer.drop()
            raise
        self._keeper = LeaseKeeper(self, self._renewer.renew, sent_at=sent_at, ttl=self.ttl, ends_by_clock=self._ends_by_clock)
        self._state = LeaseState.ALIVE
        dispatcher.on_revoke[self.id] = partial(self._lose, "it was revoked", revoked_later=True)
        if self._revoke:
            HELD_LEASES.add(self._calls._revoke_at_exit, self.id)
        self._renewing = True
        self._keeper.start(partial(dispatcher.background.start, name=f"lease {self.id:x}"))

    async def _grant_or_adopt(self) -> tuple[LeaseResponse, float]:
        """Returns the same as `request_lease`."""
        if self._adopt:
            response, sent_at = await request_lease(partial(self._calls.lease_keep_alive, self.id))
            if response.TTL <= 0:
                raise LeaseLostError(self.id, "there is no such lease")
            return response, sent_at
        # A chosen id cannot be granted again, and a renewal would prove nothing: another client may have granted it by now.
        may_repeat = self._ends_by_clock and not self.id
        response, sent_at = await request_lease(partial(self._calls.lease_grant, self.ttl, self.id), may_repeat=may_repeat)
        if self._ends_by_clock and asyncio.get_running_loop().time() >= sent_at + response.TTL:
            raise LeaseLostError(response.ID, f"its grant took longer than its TTL of {response.TTL} s")
        return response, sent_at

    async def close(self, *, timeout: float | None = None) -> None:
        """Stops the renewals and revokes the lease, which deletes its keys. An adopted lease is revoked only if that was
        requested.

        If the cluster cannot be reached, the lease expires by itself and no error is raised.
        """
        revoke = self._revoke and self.alive
        self._end(LeaseState.REVOKED)
        if revoke:
            with suppress(RaftKVError):
                await self._calls.lease_revoke(self.id, timeout=timeout)
            HELD_LEASES.remove(self._calls._revoke_at_exit, self.id)

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        state = f"remaining={self.remaining:.1f}s" if self.alive else self.state.value
        return f"<{type(self).__name__} {self.id:x} ttl={self.ttl}s {state}>"

    # --- state

    @property
    def inherited(self) -> bool:
        """Whether this process was forked after the lease was opened. The lease then belongs to the parent."""
        return self._dispatcher is not None and self._dispatcher.inherited

    @property
    def state(self) -> LeaseState:
        """The current state, by the clock."""
        if self._state in {LeaseState.ALIVE, LeaseState.AT_RISK}:
            return LeaseState.LOST if self._given_up() else self._keeper.state
        return self._state

    def _given_up(self) -> str:
        """Why this process can no longer rely on the lease, whatever the clock shows; "": it can."""
        assert self._dispatcher is not None
        if self.inherited:
            return INHERITED
        if self.id in REVOKED_AT_EXIT:
            return EXITING
        return LOOP_ENDED if self._dispatcher.loop_ends or self._dispatcher.ended else ""

    @property
    def alive(self) -> bool:
        """Whether the cluster certainly keeps the lease."""
        return self.state in {LeaseState.ALIVE, LeaseState.AT_RISK}

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lives at least, even if no further renewal succeeds; 0 if it is not alive."""
        return self._keeper.remaining if self.alive else 0.0

    @property
    def loss(self) -> LeaseLostError | None:
        """The reason of the loss, once the lease is lost."""
        if self._loss is None and self.state is LeaseState.LOST:
            return LeaseLostError(self.id, self._given_up() or self._not_renewed())
        return self._loss

    def _not_renewed(self) -> str:
        failure = self._keeper.failure or self._renewer.last_failure
        return f"not renewed within {self.ttl} s" + (f": {failure}" if failure is not None else "")

    def check(self) -> None:
        """Raises LeaseLostError unless the lease is alive."""
        if not self.alive:
            raise self.loss or LeaseLostError(self.id, f"it is {self.state.value}")

    async def wait_lost(self) -> LeaseLostError:
        """Waits until the lease is lost, and returns the reason."""
        await self.lost.wait()
        assert self.loss is not None
        return self.loss

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Calls `observer` with each new state: AT_RISK, ALIVE again, LOST, REVOKED. Returns a function that stops this.

        `observer` runs on the client's event loop and must not block. Its exceptions go to the loop's exception handler.
        """
        return subscribe(self._observers, observer)

    # --- LeaseOwner

    def on_lease_state(self, state: LeaseState) -> None:
        if state is LeaseState.LOST:
            self._lose(self._not_renewed())
            return
        self.ttl = self._keeper.term.ttl
        self._become(state)

    def on_lease_not_found(self) -> None:
        self._lose("the cluster does not know it any more: it has expired or was revoked")

    def _on_keepalives_ended(self, error: RaftKVError | None) -> None:
        if error is None:
            self.on_lease_not_found()
        elif isinstance(error, ClientClosedError):
            self._lose(str(error), revoked_later=True)

    def _become(self, state: LeaseState) -> None:
        if state is self._state:
            return
        self._state = state
        if state is LeaseState.AT_RISK:
            if self._ends_by_clock:
                _LOG.warning("lease %x: at risk: lost in %.1f s unless it is renewed", self.id, self.remaining)
            else:
                _LOG.warning("lease %x: raftkv does not respond; this node goes on, and keeps trying", self.id)
            self.at_risk.set()
        else:
            self.at_risk.clear()
        for observer in list(self._observers.values()):
            call_back(observer, state)

    def _lose(self, reason: str, *, revoked_later: bool = False) -> None:
        if self._state in {LeaseState.LOST, LeaseState.REVOKED}:
            return
        self._loss = LeaseLostError(self.id, reason)
        _LOG.warning("lease %x: lost: %s", self.id, reason)
        if not revoked_later:
            HELD_LEASES.remove(self._calls._revoke_at_exit, self.id)
        self._end(LeaseState.LOST)

    def _end(self, state: LeaseState) -> None:
        if self._state in {LeaseState.LOST, LeaseState.REVOKED}:
            return
        if self._renewing and not self.inherited:
            assert self._dispatcher is not None
            self._dispatcher.on_revoke.pop(self.id, None)
            self._keeper.stop()
            self._renewer.drop()
        if state is LeaseState.LOST:
            self.lost.set()
        self.ended.set()
        self._become(state)


# --- the client's methods

ATTEMPT_TIMEOUT_S = 2.0
"""Seconds to wait for the response to a single keepalive before another endpoint is tried. It doubles each time, because all may
be slow.
"""


class LeaseMethods(ClientPart):
    """The part of `Client` for leases."""

    def lease(self, ttl: float, *, lease_id: int = 0, disconnect_grace: float | None = None) -> HeldLease:
        """A lease that is granted at the start of an `async with` block, kept alive in the block, and revoked at its end.

        Args:
            ttl: Seconds for which the cluster keeps the lease without a renewal, rounded up. The cluster may grant more (at least
                2).
            lease_id: The id of the lease; 0: a random one.
            disconnect_grace: Seconds after which the cluster ends the lease if this client's connection closes unexpectedly, for
                example because the process is killed. A client that reconnects earlier keeps it. None: only the TTL counts.
        """
        return HeldLease(
            self,
            self._get_dispatcher,
            ttl=whole_ttl("ttl", ttl),
            lease_id=whole("lease_id", lease_id),
            adopt=False,
            revoke=True,
            disconnect_grace=optional_grace("disconnect_grace", disconnect_grace),
        )

    def adopt_lease(self, lease_id: LeaseId, *, revoke: bool = False) -> HeldLease:
        """Keeps an existing lease alive during an `async with` block; with `revoke`, revokes it at the end of the block."""
        return HeldLease(self, self._get_dispatcher, ttl=0, lease_id=id_of(lease_id), adopt=True, revoke=revoke)

    async def lease_grant(self, ttl: float, lease_id: int = 0, *, timeout: float | None = None) -> rpc.LeaseGrantResponse:
        """Grants a lease without keeping it alive, unlike `lease`. The response has its ID and the granted TTL.

        Args:
            ttl: Seconds, rounded up.
            lease_id: The id of the lease; 0: a random one.
            timeout: Seconds for this call.

        Raises:
            LeaseExistsError: A lease with this `lease_id` exists.
        """
        seconds = whole_ttl("ttl", ttl)
        if whole("lease_id", lease_id):
            return await self.call(LEASE_GRANT, rpc.LeaseGrantRequest(TTL=seconds, ID=lease_id), timeout=timeout)
        clock = asyncio.get_running_loop().time
        began, random_id = clock(), int.from_bytes(os.urandom(8)) >> 1 or 1
        try:
            return await self.call(NAMED_LEASE_GRANT, rpc.LeaseGrantRequest(TTL=seconds, ID=random_id), timeout=timeout)
        except LeaseExistsError:  # an earlier attempt succeeded, but its response was lost
            deadline = began + (self._timeout if timeout is None else timeout)
        found = await self.lease_time_to_live(random_id, timeout=max(0.0, deadline - clock()))
        if found.grantedTTL <= 0:  # it has expired since
            return await self.lease_grant(seconds, timeout=max(0.0, deadline - clock()))
        return rpc.LeaseGrantResponse(header=found.header, ID=random_id, TTL=found.grantedTTL)

    async def lease_revoke(self, lease_id: LeaseId, *, timeout: float | None = None) -> rpc.LeaseRevokeResponse:
        """Revokes a lease, which deletes its keys. Takes a lease object or its id.

        If this client keeps the lease alive, the lease and what is held with it are lost first, also if the call then fails.

        Raises:
            LeaseNotFoundError: The lease does not exist.
        """
        lease, dispatcher = id_of(lease_id), self._get_dispatcher()
        session = self._sessions.of_lease(lease)
        lose = dispatcher.on_revoke.get(lease) if session is None else session.expired

        async def revoke() -> rpc.LeaseRevokeResponse:
            response = await self.call(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease), timeout=timeout)
            HELD_LEASES.remove(self._revoke_at_exit, lease)
            return response

        if lose is None:
            return await revoke()
        lose()
        return await _despite_cancellation(revoke())  # the loss cancels the block of a lock, in which the caller may be

    async def lease_time_to_live(
        self, lease_id: LeaseId, *, keys: bool = False, timeout: float | None = None
    ) -> rpc.LeaseTimeToLiveResponse:
        """The remaining seconds of a lease and, with `keys`, its keys. A TTL of -1 means that the lease does not exist."""
        request = rpc.LeaseTimeToLiveRequest(ID=id_of(lease_id), keys=keys)
        return await self.call(LEASE_TIME_TO_LIVE, request, timeout=timeout)

    async def leases(self, *, timeout: float | None = None) -> rpc.LeaseLeasesResponse:
        """The ids of all leases."""
        return await self.call(LEASE_LEASES, rpc.LeaseLeasesRequest(), timeout=timeout)

    async def lease_keep_alive(self, lease_id: LeaseId, *, timeout: float | None = None) -> rpc.LeaseKeepAliveResponse:
        """Renews a lease once. A TTL of 0 in the response means that the lease does not exist."""
        seconds = self._timeout if timeout is None else timeout
        renewal = _Renewal(self._get_dispatcher(), id_of(lease_id))
        try:
            async with asyncio.timeout(None if isinf(seconds) else seconds):
                return await renewal.run()
        except TimeoutError:
            if isinstance(renewal.failure, ConnectError):
                raise renewal.failure from None
            because = f": {renewal.failure}" if renewal.failure is not None else ""
            raise DeadlineExceededError(f"no response to a keepalive within {seconds:g} s{because}") from None


async def _despite_cancellation[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Runs `work`. A cancelled caller waits for it for another REVOKE_TIMEOUT_S."""
    task = asyncio.get_running_loop().create_task(work)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        with suppress(RaftKVError, TimeoutError):
            await asyncio.wait_for(task, REVOKE_TIMEOUT_S)
        raise
    return task.result()


class _Renewal:
    """Sends one keepalive, and retries until there is a response."""

    def __init__(self, dispatcher: CallDispatcher, lease_id: int) -> None:
        self._dispatcher = dispatcher
        self._body = rpc.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        self.failure: RaftKVError | None = None
        self._timeout_s = ATTEMPT_TIMEOUT_S

    async def run(self) -> rpc.LeaseKeepAliveResponse:
        """Returns the response. Raises errors that a retry cannot fix."""
        attempts = 0
        endpoint: ServerAddress | None = None
        while True:
            try:
                stream, endpoint = await self._dispatcher.stream(LEASE_KEEP_ALIVE_PATH, NEEDS_LEADER, after=endpoint)
                return await self._attempt(stream, endpoint)
            except ConnectError as error:
                if not self._dispatcher.waits_for_ready:
                    raise
                self.failure = error
            except RaftKVError as error:
                if not (error.retryable or isinstance(error, REJECTED_UNPROCESSED)):
                    raise
                self.failure = error
            await asyncio.sleep(backoff(attempts, self._dispatcher.rng))
            attempts += 1

    async def _attempt(self, stream: StreamCall, endpoint: ServerAddress) -> rpc.LeaseKeepAliveResponse:
        try:
            async with asyncio.timeout(self._timeout_s):
                await stream.send(self._body)
                stream.end()
                message = await stream.receive()
        except ConnectionBrokenError as error:
            self._dispatcher.switch_from(endpoint, error)
            raise
        except TimeoutError:
            self._dispatcher.switch_from(endpoint)
            reason = f"no response within {self._timeout_s:g} s"
            self._timeout_s *= 2
            raise ConnectionBrokenError(str(endpoint), reason, sent=True) from None
        finally:
            stream.cancel()
        if message is not None:
            return rpc.LeaseKeepAliveResponse.FromString(message)
        result = stream.result
        assert result is not None
        self._dispatcher.switch_from(endpoint, error_of(result))
        raise error_of(result)
