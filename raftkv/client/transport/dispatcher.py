"""Dispatches the calls of a client: chooses the endpoint, authenticates, retries, and opens streams.

Calls use one endpoint at a time (`resolver`), and `endpoint_policy` decides when that changes. `retry` decides which calls are retried,
and explains why that is safe.

A member that is partitioned from the others still responds, but holds calls until it has a leader. So a call that needs a quorum carries
`hasleader`, and is rejected instead. Only in an outage does it wait at a member. Rejected calls share their retries (`leader_wait`).

The metadata `raftkv-version` in a response shows that the server is raftkv. If there has been no response yet when a write is in
doubt, the dispatcher makes a read first. All endpoints of a client belong to one cluster, so one response is enough.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from math import isinf
from random import Random
from typing import Any, NamedTuple
from weakref import WeakMethod

from google.protobuf.message import DecodeError, Message

from raftkv.client import forked
from raftkv.client.transport.channel import CallResult, Channel, Metadata, StreamCall, UnaryCall, error_of
from raftkv.client.transport.connection_status import ConnectionTracker
from raftkv.client.transport.credentials import MAX_RENEWALS, TOKEN_ERRORS, AuthenticatedStream, Credentials
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.endpoint_policy import MAX_PAUSE_S, EndpointPolicy, is_election, stays_after
from raftkv.client.transport.http2 import Http2Channel
from raftkv.client.transport.leader_wait import LeaderWait
from raftkv.client.transport.lease_keepalive import KeepaliveStream
from raftkv.client.transport.method import AUTHENTICATE, MEMBER_LIST, STATUS, UPDATE, Method, Repeat, needs_quorum
from raftkv.client.transport.nearest import measure_connects
from raftkv.client.transport.reconnecting_stream import NEEDS_LEADER, BackgroundTasks, StreamContext
from raftkv.client.transport.resolver import Endpoints, Resolve
from raftkv.client.transport.retry import (
    MAX_BACKOFF_S,
    MAX_OVERLOAD_BACKOFF_S,
    REJECTED_FOR_ROLE,
    ROLE_ATTEMPTS,
    FailedAttempts,
    RequestIds,
    RetryDecision,
    backoff,
    retry_decision,
)
from raftkv.client.transport.watch_stream import WatchGrpcStream
from raftkv.errors import (
    AuthNotEnabledError,
    ClientClosedError,
    Code,
    ConnectError,
    ConnectionBrokenError,
    InheritedError,
    LearnerError,
    NoLeaderError,
    RaftKVError,
    RequestError,
    TooManyRequestsError,
)
from raftkv.pb import rpc
from raftkv.recipes.protocol import RESOLVES_DOUBT

VERSION_HEADER = b"raftkv-version"
REQUEST_ID_HEADER = b"raftkv-request-id"
ACKNOWLEDGED_HEADER = b"raftkv-acknowledged"
"""Only for updates, because other writes have small recorded responses."""
MAX_REQUEST_BYTES = 16_000
"""The largest request that a thread sends itself (`direct_target`). It fits into one frame and the server's flow-control windows."""
CONFIRMATION_S = 5.0
"""Timeout for connecting to a nearer member and reading through its quorum."""
KEPT_FORMER_ADDRESSES = 8
"""Bounds the channels of a client whose members get a new address at each restart."""
STREAM_AUTHENTICATION_S = 5.0
"""Timeout for getting the token of a stream. After that, opening the stream is retried."""


class ServerKind(Enum):
    """Whether the cluster applies each request id only once."""

    UNKNOWN = "unknown"
    RAFTKV = "raftkv"
    OTHER = "other"


@dataclass(slots=True)
class _PendingCall:
    """A call and the state of its attempts."""

    path: str
    repeat: Repeat
    body: bytes
    metadata: Metadata
    deadline: float
    channel: Channel | None
    """Of the endpoint that the caller has chosen; None: any endpoint."""
    failures: FailedAttempts
    attempt: UnaryCall | None = None
    endpoint: ServerAddress | None = None
    """The endpoint of the last attempt."""
    identity: Metadata = ()
    """The authentication metadata of the last attempt."""
    renewals: int = 0
    queued: bool = False
    """It waits for earlier writes of this client."""
    seeks_leader: bool = False
    waits_at_member: bool = False
    """The last attempt had no `hasleader`, although the call seeks a leader."""
    leaderless: list[ServerAddress] = field(default_factory=list)
    """The endpoints that it has left because they have no leader."""

    def would_never_end(self, failure: RaftKVError) -> bool:
        """Whether only a new role of the chosen member could end its retries."""
        is_stuck = self.channel is not None and isinf(self.deadline)
        return is_stuck and isinstance(failure, REJECTED_FOR_ROLE) and self.failures.count >= ROLE_ATTEMPTS


class FirstAttempt(NamedTuple):
    """A failed first attempt that a `DirectConnection` has made, not the dispatcher."""

    failure: RaftKVError
    endpoint: ServerAddress
    identity: Metadata
    """Its authentication metadata."""
    timeout: float
    """The timeout of the whole call, as the caller gave it."""


class CallDispatcher:
    """Makes the calls of one client. Belongs to the running event loop and to this process: a forked child needs a new one."""

    def __init__(
        self,
        endpoints: Sequence[ServerAddress],
        open_channel: Callable[[ServerAddress], Channel],
        *,
        client_id: bytes,
        rng: Random,
        wait_for_ready: bool,
        credentials: Credentials | None = None,
        resolve: Resolve | None = None,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.kind = ServerKind.UNKNOWN
        self.connection = ConnectionTracker({})
        self._generation = forked.generation()
        self._open_channel = open_channel
        self._channels: dict[ServerAddress, Channel] = {}
        self._ids = RequestIds(client_id)
        self.rng = rng
        self.waits_for_ready = wait_for_ready
        self._closed = False
        self._keepalives_closed = False
        self._policy = EndpointPolicy(rng)
        self._leader_wait = LeaderWait(self.loop)
        self.needs_voter = False
        """Whether a call has needed a quorum since a probe last found a learner. Any thread may set it."""
        self.loop_ends = False
        """Whether the event loop is about to close, so that the leases are being revoked."""
        self._loop_end: AsyncGenerator[None] | None = None
        self._credentials = credentials
        self.background = BackgroundTasks(self.loop)
        self._endpoints = Endpoints(endpoints, resolve, rng, self.background)
        context = StreamContext(
            self.stream, self.switch_from, self._responded, self.renew_token, self.background, rng, self.loop, wait_for_ready
        )
        self.stream_context = context
        """The context for further reconnecting streams."""
        self.watches = WatchGrpcStream(context)
        self._keepalives: dict[float | None, KeepaliveStream] = {}
        self.on_revoke: dict[int, Callable[[], None]] = {}
        """For each open `HeldLease`, the function that makes it lost before the program revokes it by its id."""

    def keepalives(self, disconnect_grace: float | None = None) -> KeepaliveStream:
        """The keepalive stream for leases with this `disconnect_grace` in seconds; None: for leases that only their TTL ends."""
        stream = self._keepalives.get(disconnect_grace)
        if stream is None:
            stream = self._keepalives[disconnect_grace] = KeepaliveStream(self.stream_context, disconnect_grace)
            if self._closed or self._keepalives_closed:
                stream.close()
        return stream

    @property
    def inherited(self) -> bool:
        """Whether this process was forked since. The connections then belong to the parent."""
        return self._generation != forked.generation()

    def check_process(self, what: str) -> None:
        """Raises InheritedError in a forked child. `what`: the object that uses this dispatcher, such as "the watch"."""
        if self.inherited:
            raise InheritedError(what)

    @property
    def ended(self) -> bool:
        """Whether the dispatcher or its event loop was closed, so that a new one can replace it."""
        return self._closed or self.loop.is_closed()

    def end_with_loop(self, ending: Callable[[], Awaitable[None]]) -> None:
        """Calls `ending` when the event loop is about to close.

        `asyncio.run` closes all asynchronous generators first, so a generator that waits at its `yield` notices the end.
        """

        async def wait() -> AsyncGenerator[None]:
            try:
                yield
            finally:
                if not self.ended:
                    self._loop_end, self.loop_ends = None, True
                    await ending()

        self._loop_end = wait()
        forked.keep_in_child(self._loop_end)
        with suppress(StopIteration):  # runs up to the `yield`, without awaiting anything
            self._loop_end.asend(None).send(None)

    def use_endpoints(self, endpoints: Sequence[ServerAddress]) -> None:
        """Replaces the endpoints, but keeps the current one if it is among the new."""
        self._endpoints.replace(endpoints)

    async def call[Response: Message](
        self,
        method: Method[Response],
        request: Message,
        *,
        timeout: float,
        metadata: Metadata = (),
        endpoint: ServerAddress | None = None,
        first: FirstAttempt | None = None,
    ) -> Response:
        """Makes a call within `timeout` seconds for all attempts together. With `endpoint`, does not switch to another one.

        `first`: a failed attempt that was already made; `metadata` then contains the request id of a write. Raises RequestError,
        OutcomeUnknownError, ConnectError, ClientClosedError.
        """
        deadline = self.loop.time() + timeout
        channel = None if endpoint is None else self._channel(endpoint)
        failures = FailedAttempts(method.repeat, timeout if first is None else first.timeout)
        call = _PendingCall(method.path, method.repeat, request.SerializeToString(), metadata, deadline, channel, failures)
        call.seeks_leader = endpoint is None and self.seeks_leader(method, request, metadata)
        self.needs_voter |= call.seeks_leader
        try:
            async with asyncio.timeout_at(None if isinf(deadline) else deadline):
                if first is not None:
                    call.identity = first.identity
                    await self._prepare_retry(call, self._channel(first.endpoint), first.failure)
                if method.repeat is Repeat.BY_ID and first is None:
                    result = await self._write(call)
                else:
                    result = await self._attempts(call)
        except TimeoutError as timeout_error:
            if endpoint is None and call.endpoint is not None:
                # A silent endpoint may be partitioned from the others, so the next call uses another one.
                self.switch_from(call.endpoint)
            raise failures.timed_out(call.attempt, str(call.endpoint), queued=call.queued) from timeout_error
        try:
            return method.response.FromString(result.body)
        except DecodeError as error:
            invalid = RequestError(f"the response is not a valid {method.response.__name__}: {error}", code=Code.INTERNAL)
            raise failures.rejected(invalid) from error

    def seeks_leader[Response: Message](self, method: Method[Response], request: Message, metadata: Metadata) -> bool:
        """Whether a member without a leader should reject a call. Any thread may call this."""
        return len(self._endpoints.all) > 1 and needs_quorum(method.path, request, metadata)

    def peer_of(self, endpoint: ServerAddress) -> tuple[int, Any] | None:
        """See `Http2Channel.peer`. Any thread may call this."""
        channel = self._channels.get(endpoint)
        return channel.peer if isinstance(channel, Http2Channel) else None

    def direct_target(self) -> tuple[ServerAddress, Metadata] | None:
        """The endpoint and authentication metadata for a call that a thread makes itself; None: the dispatcher must make the
        call.

        Any thread may call this. It is None before the first response, because only that shows whether the cluster is raftkv,
        and after a failure, so that the dispatcher notices the recovery.
        """
        if self._closed or self.inherited or self.kind is ServerKind.UNKNOWN or self.connection.endpoint is None:
            return None
        identity: Metadata | None = () if self._credentials is None else self._credentials.cached_metadata
        return None if identity is None else (self._endpoints.current, identity)

    async def stream(
        self, path: str, metadata: Metadata = (), after: ServerAddress | None = None
    ) -> tuple[StreamCall, ServerAddress]:
        """Opens a stream at the current endpoint, or at the next reachable one. The caller sets the timeout and reconnects.

        Before opening another stream, a caller whose stream has failed calls `switch_from`. With `after`, begins at the endpoint
        that follows that one. Raises ConnectError, ClientClosedError.
        """
        failures: dict[str, str] = {}
        await self._endpoints.wait_resolved()
        for _ in self._endpoints.all:
            if self._closed:
                raise ClientClosedError
            channel = self._channel(self._endpoints.after(after))
            try:
                return await self._open_stream(channel, path, metadata), channel.endpoint
            except ConnectionBrokenError as error:
                failures[error.endpoint] = error.reason
                self.switch_from(channel.endpoint, error)
                if after is not None:
                    after = channel.endpoint
        raise ConnectError(failures)

    async def server_stream(
        self, path: str, request: Message, metadata: Metadata, timeout: float
    ) -> tuple[StreamCall, bytes | None]:
        """As `stream`, but sends the only request, and also returns the first response. Seeks a leader as `call` does.

        The caller enforces `timeout`.
        """
        deadline = self.loop.time() + timeout
        await self._endpoints.wait_resolved()
        endpoints = len(self._endpoints.all)
        seeks_leader = endpoints > 1 and needs_quorum(path, request, metadata)
        self.needs_voter |= seeks_leader
        leaderless: list[ServerAddress] = []
        visits = 0
        while True:
            requires_leader = seeks_leader and (visits < endpoints or not self._waits_at_member(leaderless, deadline))
            stream, endpoint = await self.stream(path, (*metadata, *NEEDS_LEADER) if requires_leader else metadata)
            try:
                await stream.send(request.SerializeToString())
                stream.end()
                body = await stream.receive()
            except BaseException:
                stream.cancel()
                raise
            if body is not None or stream.result is None or stream.result.code == Code.OK:
                self.served(endpoint, by_quorum=seeks_leader)
                return stream, body
            failure = error_of(stream.result)
            if isinstance(failure, LearnerError) and visits < endpoints - 1:
                stream.cancel()
                self._leave(endpoint)
                visits += 1
                continue
            if not requires_leader or not isinstance(failure, NoLeaderError):
                return stream, body
            stream.cancel()
            if not await self._wait_for_election(endpoint, failure, deadline, leaderless):
                visits += 1

    async def _open_stream(self, channel: Channel, path: str, metadata: Metadata) -> StreamCall:
        credentials = self._credentials
        if credentials is None:
            return await channel.stream(path, metadata)
        stream = AuthenticatedStream(
            credentials,
            lambda: self._stream_identity(credentials),
            lambda identity: channel.stream(path, (*metadata, *identity)),
        )
        await stream.open()
        return stream

    def renew_token(self, failure: RaftKVError) -> bool:
        """Forgets the token if `failure` shows that it is invalid. Returns whether a rejected stream may succeed with a new one."""
        if self._credentials is None or not isinstance(failure, TOKEN_ERRORS):
            return False
        self._credentials.forget()
        return True

    def switch_from(self, endpoint: ServerAddress, failure: RaftKVError | None = None) -> None:
        """Switches to the next endpoint, unless another call has already done so, or the member reports an election.

        Without `failure`, it was silent.
        """
        if not self._closed:
            connecting = isinstance(failure, ConnectionBrokenError) and not failure.sent
            self.connection.failed(endpoint, "no response in time" if failure is None else str(failure), connecting=connecting)
        if not is_election(failure):
            self._leave(endpoint)

    def served(self, endpoint: ServerAddress, *, by_quorum: bool) -> None:
        """Called when an endpoint has responded to a call. Starts a probe if one is due."""
        if by_quorum:
            self._leader_wait.repeat_all()
        if endpoint == self._endpoints.current:
            self._policy.served(endpoint, self.loop.time(), by_quorum=by_quorum)
            self._probe_if_due()

    def _responded(self, endpoint: ServerAddress) -> None:
        """A stream may stay at an earlier endpoint; the status names the one for new calls."""
        if self.connection.endpoint is None or endpoint == self._endpoints.current:
            self.connection.connected(endpoint)

    async def close(self) -> None:
        """Fails all pending calls and closes the connections. Idempotent."""
        self._closed = True
        self.watches.close()
        self.close_keepalives()
        await self.disconnect()

    def close_idle_connections(self, *, keep_current: bool = False) -> None:
        """Frees the members of connections that this client does not expect to need. A channel need not support that."""
        for channel in self._channels.values():
            if keep_current and channel.endpoint == self._endpoints.current:
                continue
            if (close := getattr(channel, "close_if_idle", None)) is not None:
                close()

    def close_keepalives(self) -> None:
        """Ends all renewals for good, and notifies their leases. Idempotent."""
        self._keepalives_closed = True
        for keepalives in list(self._keepalives.values()):
            keepalives.close()

    async def disconnect(self) -> None:
        """As `close`, but does not notify watches and leases, which cannot react at the end of the event loop."""
        self._closed = True
        self._leader_wait.repeat_all()
        if self._loop_end is not None:
            await self._loop_end.aclose()
        await self.background.stop()
        for channel in list(self._channels.values()):
            await channel.close()

    # --- attempts

    async def _write(self, call: _PendingCall) -> CallResult:
        """Makes a write with a request id."""
        call.queued = True
        sequence = await self._ids.take()
        call.queued = False
        call.metadata = (*call.metadata, (REQUEST_ID_HEADER, self._ids.text(sequence)))
        if call.path == UPDATE.path:
            call.metadata = (*call.metadata, (ACKNOWLEDGED_HEADER, b"%d" % self._ids.acknowledged()))
        try:
            return await self._attempts(call)
        finally:
            self._ids.finish(sequence)

    async def _attempts(self, call: _PendingCall) -> CallResult:
        """Makes attempts until one succeeds or fails for good."""
        while True:
            if self._endpoints.awaited and call.channel is None:
                await self._endpoints.wait_resolved()
            if self._closed:
                raise ClientClosedError
            channel = call.channel or self._channel(self._endpoints.current)
            outcome = await self._attempt(call, channel)
            if isinstance(outcome, CallResult):
                return outcome
            await self._prepare_retry(call, channel, outcome)

    async def _attempt(self, call: _PendingCall, channel: Channel) -> CallResult | RaftKVError:
        """Makes one attempt. Returns an OK result, or the error."""
        metadata = call.metadata
        if self._credentials is not None and call.path != AUTHENTICATE.path:
            try:
                call.identity = await self._credentials.metadata(lambda: self._authenticate(call.deadline))
            except RequestError as failure:
                return failure
            metadata = (*metadata, *call.identity)
        call.waits_at_member = channel.endpoint in call.leaderless and self._waits_at_member(call.leaderless, call.deadline)
        if call.seeks_leader and not call.waits_at_member:
            metadata = (*metadata, *NEEDS_LEADER)
        attempt = UnaryCall(call.path, call.body, metadata, call.deadline - self.loop.time())
        attempt.only_here = call.channel is not None
        if isinf(call.deadline):
            attempt.timeout = None
        call.attempt, call.endpoint = attempt, channel.endpoint
        try:
            result = await channel.unary(attempt)
        except ConnectionBrokenError as failure:
            return failure
        if call.channel is None:  # a chosen endpoint may belong to another cluster
            self._detect_server_kind(result)
            if result.code == Code.OK or not error_of(result).retryable:
                self._responded(channel.endpoint)
                self.served(channel.endpoint, by_quorum=call.seeks_leader)
        return result if result.code == Code.OK else error_of(result)

    async def _prepare_retry(self, call: _PendingCall, channel: Channel, failure: RaftKVError) -> None:
        """Prepares the next attempt, or raises the final error."""
        call.attempt = None
        if self._credentials is not None and self._credentials.forget_rejected(failure, call.identity):
            call.renewals += 1
            if call.renewals <= MAX_RENEWALS:
                call.failures.add(failure, in_doubt=False)
                if call.renewals > 1:
                    await asyncio.sleep(backoff(call.renewals, self.rng))
                return
        if isinstance(failure, NoLeaderError) and call.seeks_leader and not call.waits_at_member:
            for_token = call.path == AUTHENTICATE.path
            if not await self._wait_for_election(
                channel.endpoint, failure, call.deadline, call.leaderless, for_token=for_token
            ):
                call.failures.add(failure, in_doubt=False)
            return
        decision = retry_decision(failure, call.repeat)
        if decision is RetryDecision.FINAL or call.would_never_end(failure):
            rejection = call.failures.rejected(failure)
            raise rejection from (failure if rejection is not failure else None)
        call.failures.add(failure, in_doubt=decision is RetryDecision.IN_DOUBT)
        if call.channel is None and not stays_after(failure, call.failures.count):
            self.switch_from(channel.endpoint, failure)
        if decision is RetryDecision.IN_DOUBT and not await self._applies_once(call):
            raise call.failures.outcome_unknown() from failure
        await self._pause(call, failure)

    async def _authenticate(self, deadline: float) -> str:
        """Returns a token from any endpoint; "" if authentication is disabled."""
        credentials = self._credentials
        assert credentials is not None
        request = rpc.AuthenticateRequest(name=credentials.user, password=credentials.password)
        failures = FailedAttempts(AUTHENTICATE.repeat, deadline - self.loop.time())
        call = _PendingCall(AUTHENTICATE.path, AUTHENTICATE.repeat, request.SerializeToString(), (), deadline, None, failures)
        call.seeks_leader = self.seeks_leader(AUTHENTICATE, request, ())
        try:
            async with asyncio.timeout_at(None if isinf(deadline) else deadline):
                result = await self._attempts(call)
        except AuthNotEnabledError:
            return ""
        return rpc.AuthenticateResponse.FromString(result.body).token

    async def _stream_identity(self, credentials: Credentials) -> Metadata:
        try:
            return await credentials.metadata(lambda: self._authenticate(self.loop.time() + STREAM_AUTHENTICATION_S))
        except TimeoutError:
            reason = f"{credentials.user} was not authenticated within {STREAM_AUTHENTICATION_S:g} s"
            raise ConnectError({str(self._endpoints.current): reason}) from None

    async def _applies_once(self, call: _PendingCall) -> bool:
        """Whether the cluster applies each request id only once. If that is unknown, makes a Status call."""
        if self._closed or call.repeat is not Repeat.BY_ID:
            return False
        if self.kind is ServerKind.UNKNOWN:
            body = rpc.StatusRequest().SerializeToString()
            failures = FailedAttempts(STATUS.repeat, call.deadline - self.loop.time())
            with suppress(RaftKVError):  # the caller gets the error of the write instead
                await self._attempts(_PendingCall(STATUS.path, STATUS.repeat, body, (), call.deadline, None, failures))
        return self.kind is ServerKind.RAFTKV

    async def _pause(self, call: _PendingCall, failure: RaftKVError) -> None:
        """Waits before the next attempt, but first tries every endpoint if this one is unreachable."""
        endpoints = 1 if call.channel is not None else len(self._endpoints.all)
        if not self.waits_for_ready and (unreachable := call.failures.unreachable(endpoints)):
            in_doubt = not isinstance(unreachable, ConnectError)
            if self._closed and not in_doubt:
                raise ClientClosedError
            if not (in_doubt and RESOLVES_DOUBT.get()):
                raise unreachable from failure
        rounds, position = divmod(call.failures.count, endpoints)
        if isinstance(failure, TooManyRequestsError):
            await asyncio.sleep(backoff(call.failures.count, self.rng, MAX_OVERLOAD_BACKOFF_S))
        elif position == 0 or not isinstance(failure, ConnectionBrokenError):
            limit_s = MAX_PAUSE_S if call.leaderless and not isinf(call.deadline) else MAX_BACKOFF_S
            await asyncio.sleep(backoff(rounds, self.rng, limit_s))

    # --- endpoints

    def _channel(self, endpoint: ServerAddress) -> Channel:
        channel = self._channels.get(endpoint)
        if channel is None:
            channel = self._channels[endpoint] = self._open_channel(endpoint)
            if isinstance(channel, Http2Channel):
                channel.on_far = partial(_call_if_alive, WeakMethod(self._found_far), endpoint)
            self._close_former_addresses()
        return channel

    def _leave(self, endpoint: ServerAddress) -> None:
        if endpoint == self._endpoints.current:
            self._policy.left(endpoint, self._endpoints.all, self.loop.time())
            self._endpoints.leave(endpoint)

    async def _wait_for_election(
        self,
        endpoint: ServerAddress,
        failure: NoLeaderError,
        deadline: float,
        leaderless: list[ServerAddress],
        *,
        for_token: bool = False,
    ) -> bool:
        """Pauses; or leaves the endpoint, adds it to `leaderless`, and returns False. Neither is a failure of the connection.

        `for_token`: the call authenticates. It waits neither for a cross-check nor for other calls, because those need its token.
        """
        pause_s = self._policy.election_pause_s(failure, now=self.loop.time(), deadline=deadline)
        if not for_token and pause_s is not None:
            if self._policy.begin_cross_check(self.loop.time()):
                for other in (each for each in self._endpoints.all if each != endpoint):
                    self.background.start(self._cross_check(endpoint, other), f"check the quorum of {other}")
            await self._leader_wait.pause(pause_s, deadline)
            return True
        self._leave(endpoint)
        if endpoint in leaderless:
            pause_s = self.rng.uniform(MAX_PAUSE_S / 2, MAX_PAUSE_S)
            await (asyncio.sleep(pause_s) if for_token else self._leader_wait.pause(pause_s, deadline))
        else:
            leaderless.append(endpoint)
        return False

    async def _cross_check(self, leaderless: ServerAddress, other: ServerAddress) -> None:
        """The current member is checked last, because the election may just have ended."""
        if await self._has_quorum(other) and not await self._has_quorum(leaderless) and leaderless == self._endpoints.current:
            self._policy.left(leaderless, self._endpoints.all, self.loop.time())
            self._endpoints.prefer(other, over=leaderless)

    def _waits_at_member(self, leaderless: Sequence[ServerAddress], deadline: float) -> bool:
        return self._policy.waits_at_member(len(leaderless), now=self.loop.time(), deadline=deadline)

    def _found_far(self, endpoint: ServerAddress) -> None:
        if endpoint in self._endpoints.all:
            self._policy.found_far(endpoint)
            self._probe_if_due()

    def _probe_if_due(self) -> None:
        current = self._endpoints.current
        others = self._policy.begin_probe(current, self._endpoints.all, self.loop.time())
        if others is not None:
            self._endpoints.find_returned(self.peer_of)
        if others:
            self.background.start(self._probe(current, others), f"find a nearer endpoint than {current}")

    async def _probe(self, far: ServerAddress, others: Sequence[ServerAddress]) -> None:
        """Moves to a nearer endpoint, if there is one. Pending calls and streams stay where they are."""
        connect_s = await measure_connects(far, others)
        if far != self._endpoints.current:
            return
        learner = None
        for nearer in self._policy.choose_nearer(far, self._endpoints.all, connect_s, self.loop.time()):
            outcome = await self._read_through_quorum(nearer)
            if far != self._endpoints.current:
                return
            if isinstance(outcome, CallResult):
                self._move(far, nearer)
                return
            if isinstance(outcome, LearnerError):  # a learner without a leader reports that instead
                learner = nearer
            else:
                self._policy.unconfirmed(nearer, self.loop.time())
        if learner is not None:
            if not self.needs_voter:
                self._move(far, learner)
            self.needs_voter = False

    def _move(self, far: ServerAddress, nearer: ServerAddress) -> None:
        self._policy.returned(nearer, self.loop.time())
        self._endpoints.prefer(nearer, over=far)
        self._responded(nearer)

    async def _has_quorum(self, endpoint: ServerAddress) -> bool:
        return isinstance(await self._read_through_quorum(endpoint), CallResult)

    async def _read_through_quorum(self, endpoint: ServerAddress) -> CallResult | Exception:
        """Makes a linearizable read that every user may make. A partitioned leader fails it, unlike a Status call.

        etcd 3.4 answers it without a quorum.
        """
        body = rpc.MemberListRequest(linearizable=True).SerializeToString()
        deadline = self.loop.time() + CONFIRMATION_S
        channel = self._channel(endpoint)
        failures = FailedAttempts(MEMBER_LIST.repeat, CONFIRMATION_S)
        call = _PendingCall(MEMBER_LIST.path, MEMBER_LIST.repeat, body, NEEDS_LEADER, deadline, channel, failures)
        try:
            async with asyncio.timeout_at(deadline):
                outcome = await self._attempt(call, channel)
                if isinstance(outcome, RaftKVError) and self.renew_token(outcome):  # a member forgets tokens when it restarts
                    outcome = await self._attempt(call, channel)
                return outcome
        except (TimeoutError, RaftKVError) as failure:
            return failure

    def _close_former_addresses(self) -> None:
        """Closes the channels of addresses that their name no longer has, except the newest, which may still carry streams."""
        former = [endpoint for endpoint in self._channels if endpoint.address and endpoint not in self._endpoints.all]
        for endpoint in former[:-KEPT_FORMER_ADDRESSES]:
            self.background.start(self._channels.pop(endpoint).close(), f"close {endpoint}")

    def _detect_server_kind(self, result: CallResult) -> None:
        """Detects from a response whether the server is raftkv. An error without the header may come from a proxy in between."""
        if result.header(VERSION_HEADER) is not None:
            self.kind = ServerKind.RAFTKV
        elif result.code == Code.OK:
            self.kind = ServerKind.OTHER


def _call_if_alive(method: WeakMethod[Callable[[ServerAddress], None]], endpoint: ServerAddress) -> None:
    """The event loop refers to each open channel. If that referred to its dispatcher, a dropped client would never be closed."""
    if (alive := method()) is not None:
        alive(endpoint)
