"""The blocking client: the methods of `Client` without `await`, for any thread.

Reads and writes of keys usually need no event loop: the calling thread uses a connection of its own (`DirectClient`,
transport/direct.py). The client's CallDispatcher, on the event loop of the client's thread, makes the first call, chooses the
endpoint, and takes over when a direct attempt fails. So retries, failover and errors are those of `Client`.
"""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from os import PathLike
from random import Random
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, Self, cast, overload

from google.protobuf.message import DecodeError, Message

from raftkv._runtime.clock import SystemClock
from raftkv.client import forked, threads
from raftkv.client.blocking_methods import BlockingTwin, blocking, blocking_iterator, documented, wrapping
from raftkv.client.client import MAX_MESSAGE_BYTES, Client
from raftkv.client.forked import deferred
from raftkv.client.loop_thread import ThreadedCallback, close_on_loop, loop_thread, run_on_loop
from raftkv.client.request import Data
from raftkv.client.transport.channel import Metadata, UnaryCall, error_of
from raftkv.client.transport.connection_status import ConnectionListener, ConnectionStatus
from raftkv.client.transport.credentials import TLSConfig
from raftkv.client.transport.dispatcher import (
    ACKNOWLEDGED_HEADER,
    MAX_REQUEST_BYTES,
    REQUEST_ID_HEADER,
    CallDispatcher,
    FirstAttempt,
)
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.method import UPDATE, Method, Repeat
from raftkv.client.transport.options import Transport
from raftkv.client.transport.reconnecting_stream import NEEDS_LEADER
from raftkv.client.transport.retry import FailedAttempts
from raftkv.errors import Code, ConnectionBrokenError, LostError, RaftKVError, RequestError
from raftkv.recipes.arguments import DEFAULT_TTL_S, check_function, seconds

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

    from raftkv.client.blocking_recipes import (
        BlockingBarrier,
        BlockingCounter,
        BlockingDoubleBarrier,
        BlockingElection,
        BlockingLeadership,
        BlockingLock,
        BlockingParty,
        BlockingQueue,
        BlockingReadWriteLock,
    )
    from raftkv.client.blocking_semaphore import BlockingSemaphore
    from raftkv.client.blocking_watch import BlockingLease, BlockingTreeCache, BlockingWatch
    from raftkv.client.elector import BlockingElector
    from raftkv.client.jobs.blocking import BlockingRendezvous, BlockingWorker
    from raftkv.client.live_config import BlockingLiveConfig
    from raftkv.client.transport.direct import DirectConnection
    from raftkv.recipes.health import Healthy
else:
    BlockingBarrier = deferred("raftkv.client.blocking_recipes", "BlockingBarrier")
    BlockingCounter = deferred("raftkv.client.blocking_recipes", "BlockingCounter")
    BlockingDoubleBarrier = deferred("raftkv.client.blocking_recipes", "BlockingDoubleBarrier")
    BlockingElection = deferred("raftkv.client.blocking_recipes", "BlockingElection")
    BlockingLock = deferred("raftkv.client.blocking_recipes", "BlockingLock")
    BlockingParty = deferred("raftkv.client.blocking_recipes", "BlockingParty")
    BlockingQueue = deferred("raftkv.client.blocking_recipes", "BlockingQueue")
    BlockingReadWriteLock = deferred("raftkv.client.blocking_recipes", "BlockingReadWriteLock")
    BlockingSemaphore = deferred("raftkv.client.blocking_semaphore", "BlockingSemaphore")
    BlockingLease = deferred("raftkv.client.blocking_watch", "BlockingLease")
    BlockingTreeCache = deferred("raftkv.client.blocking_watch", "BlockingTreeCache")
    BlockingWatch = deferred("raftkv.client.blocking_watch", "BlockingWatch")
    BlockingElector = deferred("raftkv.client.elector", "BlockingElector")
    BlockingRendezvous = deferred("raftkv.client.jobs.blocking", "BlockingRendezvous")
    BlockingWorker = deferred("raftkv.client.jobs.blocking", "BlockingWorker")
    BlockingLiveConfig = deferred("raftkv.client.live_config", "BlockingLiveConfig")
    DirectConnection = deferred("raftkv.client.transport.direct", "DirectConnection")


CLOCK = SystemClock()
CONNECT_SHARE = 0.25
"""Of a call's timeout, for the TCP connect and again for TLS. The dispatcher needs the rest if they fail."""
REPORT_INTERVAL_S = 1.0
"""Direct calls report a response to the dispatcher at most this often, because that wakes its thread."""
MAX_IDLE = 16
"""Connections that are kept for the next calls. Each thread needs one while it calls."""


class DirectClient(Client):
    """A `Client` whose `call` blocks the calling thread. So the coroutines of its methods never suspend: run them with `finish`."""

    def __init__(self, client: Client) -> None:  # without super(), because only `call` is used
        self._client = client
        self._timeout = client._timeout
        self._dial_options = client._dial_options
        self._idle: list[DirectConnection] = []
        """Used with `pop` and `append` only, which are atomic."""
        self._report_at = 0.0
        self._closed = False

    async def call[Response: Message](
        self,
        method: Method[Response],
        request: Message,
        *,
        metadata: Metadata = (),
        endpoint: str | None = None,
        timeout: float | None = None,
    ) -> Response:
        """As `Client.call`, on the calling thread."""
        dispatcher = self._client._shared_dispatcher()
        if dispatcher is None or endpoint is not None or threads.patched():  # gevent's sockets belong to one thread
            return run_on_loop(self._client.call(method, request, metadata=metadata, endpoint=endpoint, timeout=timeout))
        loop_thread().check_allowed()
        seconds = self._timeout if timeout is None else timeout
        body = request.SerializeToString()
        began = CLOCK.now()
        connection = self._take(dispatcher, seconds) if len(body) <= MAX_REQUEST_BYTES else None
        if connection is None:
            left = seconds - round(CLOCK.now() - began, 1)  # errors show it
            return run_on_loop(dispatcher.call(method, request, timeout=left, metadata=metadata))
        if method.path == UPDATE.path:
            metadata = (*metadata, (ACKNOWLEDGED_HEADER, b"%d" % connection.writes))
        if method.repeat is Repeat.BY_ID:
            metadata = (*metadata, (REQUEST_ID_HEADER, connection.next_request_id()))
        attempt = UnaryCall(method.path, body, (*metadata, *connection.identity), None if seconds == float("inf") else seconds)
        seeks_leader = dispatcher.seeks_leader(method, request, metadata)
        if seeks_leader:
            attempt.metadata += NEEDS_LEADER
            dispatcher.needs_voter = True
        outcome = self._attempt(connection, attempt, dispatcher, FailedAttempts(method.repeat, seconds), began + seconds)
        if isinstance(outcome, bytes):
            if began >= self._report_at:
                self._report_at = began + REPORT_INTERVAL_S
                report = partial(dispatcher.served, connection.endpoint, by_quorum=seeks_leader)
                with suppress(RuntimeError):  # the loop is closed, and this is a daemon thread
                    dispatcher.loop.call_soon_threadsafe(report)
            try:
                return method.response.FromString(outcome)
            except DecodeError as error:
                outcome = RequestError(f"the response is not a valid {method.response.__name__}: {error}", code=Code.INTERNAL)
        first = FirstAttempt(outcome, connection.endpoint, connection.identity, seconds)
        left = seconds - (CLOCK.now() - began)
        return run_on_loop(dispatcher.call(method, request, timeout=left, metadata=metadata, first=first))

    def close_connections(self) -> None:
        """Closes the idle connections. The others are closed after their call."""
        self._closed = True
        while self._idle:
            self._idle.pop().close()

    def _attempt(
        self,
        connection: "DirectConnection",
        attempt: UnaryCall,
        dispatcher: CallDispatcher,
        failures: FailedAttempts,
        deadline: float,
    ) -> bytes | RaftKVError:
        """Returns the response, or the error that the dispatcher has to handle."""
        try:
            result = connection.unary(attempt, CLOCK.now, deadline)
        except ConnectionBrokenError as failure:
            return failure
        except TimeoutError:
            dispatcher.loop.call_soon_threadsafe(dispatcher.switch_from, connection.endpoint)
            raise failures.timed_out(attempt, str(connection.endpoint)) from None
        # The dispatcher may repeat a failed update, whose response the connection's next update would acknowledge.
        is_unfinished = result.code != Code.OK and attempt.path == UPDATE.path
        if is_unfinished or self._closed or len(self._idle) >= MAX_IDLE:
            connection.close()
        else:
            self._idle.append(connection)
        return result.body if result.code == Code.OK else error_of(result)

    def _take(self, dispatcher: CallDispatcher, timeout: float) -> "DirectConnection | None":
        """A connection to the current endpoint; None: the dispatcher has to make this call."""
        target = dispatcher.direct_target()
        if target is None or self._dial_options.grpcio is not None:
            return None
        endpoint, identity = target
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                break
            if connection.endpoint == endpoint and connection.generation == forked.generation() and connection.is_usable():
                connection.identity = identity
                return connection
            connection.close()
        peer = dispatcher.peer_of(endpoint)
        return None if peer is None else self._open(endpoint, peer, identity, timeout)

    def _open(
        self, endpoint: ServerAddress, peer: tuple[int, Any], identity: Metadata, timeout: float
    ) -> "DirectConnection | None":
        options = self._dial_options._replace(timeout=min(self._dial_options.timeout, CONNECT_SHARE * max(timeout, 0.0)))
        try:
            connection = DirectConnection(endpoint, peer, options)
        except OSError:
            return None
        connection.identity = identity
        return connection


def finish[Result](coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Runs a coroutine that never suspends, and returns its result."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: Result = done.value
        return result
    raise AssertionError("the coroutine has suspended")


# --- the client


def _one_call[**P, R](method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]) -> Callable[Concatenate[Any, P], R]:
    """As `blocking`, for a method that only awaits `call`: the calling thread usually makes the call itself (`DirectClient`)."""

    def call(client: Any, /, *args: P.args, **options: P.kwargs) -> R:
        if (timeout := options.get("timeout")) is not None:
            seconds("timeout", timeout)  # type: ignore[arg-type]  # it rejects other types
        return finish(method(client._direct_client, *args, **options))

    return documented(call, method)


class BlockingLeaderOnly(Protocol):
    """The decorator that `BlockingClient.leader_only` returns, for functions and for methods."""

    @overload
    def __call__[**P, R](self, work: "Callable[Concatenate[BlockingLeadership, P], R]", /) -> Callable[P, R]: ...

    @overload
    def __call__[Owner, **P, R](
        self, work: "Callable[Concatenate[Owner, BlockingLeadership, P], R]", /
    ) -> Callable[Concatenate[Owner, P], R]: ...


class BlockingClient(BlockingTwin[Client]):
    """A client of a raftkv (or etcd) cluster for code without asyncio. The arguments and errors are those of `Client`.

    Any number of threads may use it at the same time. All blocking clients of a process share one background thread with an event
    loop; reads and writes of keys use connections of their own, one for each thread that calls at the same time. A call from a
    coroutine blocks the coroutine's event loop. After a fork the child starts a background thread of its own.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float | None = 5.0,
        dial_timeout: float = 2.0,
        user: str | None = None,
        password: str = "",
        password_file: str | PathLike[str] | None = None,
        tls: TLSConfig | None = None,
        client_id: bytes | None = None,
        wait_for_ready: bool = True,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
        keepalive_after: float = 1.0,
        keepalive_timeout: float = 2.0,
        rng: Random | None = None,
        tracer: "Tracer | None" = None,
        transport: Transport | None = None,
    ) -> None:
        client = Client(
            endpoints,
            timeout=timeout,
            dial_timeout=dial_timeout,
            user=user,
            password=password,
            password_file=password_file,
            tls=tls,
            client_id=client_id,
            wait_for_ready=wait_for_ready,
            max_message_bytes=max_message_bytes,
            keepalive_after=keepalive_after,
            keepalive_timeout=keepalive_timeout,
            rng=rng,
            tracer=tracer,
            transport=transport,
        )
        super().__init__(client)
        self._direct_client = DirectClient(client)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._inner._described()}>"

    def __reduce__(self) -> tuple[Callable[[], Self], tuple[()]]:
        """A copy is a new client with the same arguments, as for `Client`."""
        return partial(type(self), **self._inner._arguments()), ()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints in use, as `host:port`."""
        return self._inner.endpoints

    @property
    def connection(self) -> ConnectionStatus:
        """Whether the cluster responds, and at which endpoint, as of the last call, renewal or event. Makes no call."""
        return self._inner.connection

    def on_connection_change(self, listener: ConnectionListener) -> Callable[[], None]:
        """Calls `listener` with each new value of `connection`, on a thread of its own. Returns a function that stops this."""
        check_function("listener", listener, may_be_coroutine_function=True, called_with=("status",))
        return self._inner.on_connection_change(ThreadedCallback(listener))

    def elect[R](
        self,
        name: str | bytes,
        work: "Callable[[BlockingLeadership], R]",
        *,
        value: Data = b"",
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: "Healthy | None" = None,
        stop_timeout: float | None = None,
    ) -> R:
        """Runs `work` while this process leads the election `name`, and returns its result; see `BlockingElection.run`."""
        return self.election(name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout).run(
            work, value, on_lost=on_lost, healthy=healthy
        )

    def leader_only(
        self,
        name: str | bytes,
        *,
        value: Data = b"",
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: "Healthy | None" = None,
        stop_timeout: float | None = None,
    ) -> BlockingLeaderOnly:
        """Decorates a function or method: a call waits until this process leads, then runs it; see `BlockingElection.only`."""
        election = self.election(name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout)

        def decorate[R](work: Callable[..., R]) -> Callable[..., R]:
            return election.only(work, value, on_lost=on_lost, healthy=healthy)

        return cast("BlockingLeaderOnly", decorate)

    def elector(
        self,
        name: str | bytes,
        *,
        value: Data = b"",
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        on_started_leading: "Callable[[BlockingLeadership], object] | None" = None,
        on_stopped_leading: Callable[[], object] | None = None,
        healthy: "Healthy | None" = None,
        stop_timeout: float | None = None,
    ) -> "BlockingElector":
        """A candidate that campaigns in the background; see `Client.elector`.

        A thread cannot be cancelled, so an `on_started_leading` that runs for the whole term must return when `leadership.ended`
        is set.
        """
        make = partial(
            self._inner.elector, name, value=value, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout
        )
        return BlockingElector(make, on_started_leading, on_stopped_leading, healthy=healthy)

    def close(self) -> None:
        """Revokes the client's leases and closes its connections; pending calls fail. Idempotent."""
        self._direct_client.close_connections()
        close_on_loop(self._inner.close(), self._inner._sessions.queue_close)

    put = _one_call(Client.put)
    put_if_absent = _one_call(Client.put_if_absent)
    replace = _one_call(Client.replace)
    get = _one_call(Client.get)
    range = _one_call(Client.range)
    delete = _one_call(Client.delete)
    txn = _one_call(Client.txn)
    healthy = _one_call(Client.healthy)
    compact = blocking(Client.compact)
    watch = wrapping(Client.watch, BlockingWatch)
    lease = wrapping(Client.lease, BlockingLease)
    adopt_lease = wrapping(Client.adopt_lease, BlockingLease)
    lock = wrapping(Client.lock, BlockingLock)
    read_write_lock = wrapping(Client.read_write_lock, BlockingReadWriteLock)
    semaphore = wrapping(Client.semaphore, BlockingSemaphore)
    barrier = wrapping(Client.barrier, BlockingBarrier)
    double_barrier = wrapping(Client.double_barrier, BlockingDoubleBarrier)
    queue = wrapping(Client.queue, BlockingQueue)
    counter = wrapping(Client.counter, BlockingCounter)
    party = wrapping(Client.party, BlockingParty)
    tree_cache = wrapping(Client.tree_cache, BlockingTreeCache)
    election = wrapping(Client.election, BlockingElection)
    live_config = wrapping(Client.live_config, BlockingLiveConfig)
    rendezvous = wrapping(Client.rendezvous, BlockingRendezvous)
    job = wrapping(Client.job, BlockingWorker)
    verify = blocking(Client.verify)
    lease_grant = blocking(Client.lease_grant)
    lease_revoke = blocking(Client.lease_revoke)
    lease_time_to_live = blocking(Client.lease_time_to_live)
    lease_keep_alive = blocking(Client.lease_keep_alive)
    leases = blocking(Client.leases)
    auth_enable = blocking(Client.auth_enable)
    auth_disable = blocking(Client.auth_disable)
    auth_status = blocking(Client.auth_status)
    user_add = blocking(Client.user_add)
    user_delete = blocking(Client.user_delete)
    user_get = blocking(Client.user_get)
    users = blocking(Client.users)
    user_change_password = blocking(Client.user_change_password)
    user_grant_role = blocking(Client.user_grant_role)
    user_revoke_role = blocking(Client.user_revoke_role)
    role_add = blocking(Client.role_add)
    role_delete = blocking(Client.role_delete)
    role_get = blocking(Client.role_get)
    roles = blocking(Client.roles)
    role_grant_permission = blocking(Client.role_grant_permission)
    role_revoke_permission = blocking(Client.role_revoke_permission)
    status = blocking(Client.status)
    members = blocking(Client.members)
    member_add = blocking(Client.member_add)
    member_promote = blocking(Client.member_promote)
    member_update = blocking(Client.member_update)
    member_remove = blocking(Client.member_remove)
    move_leader = blocking(Client.move_leader)
    defragment = blocking(Client.defragment)
    hash_kv = blocking(Client.hash_kv)
    downgrade = blocking(Client.downgrade)
    snapshot = wrapping(Client.snapshot, blocking_iterator)
    range_stream = wrapping(Client.range_stream, blocking_iterator)
    sync_endpoints = blocking(Client.sync_endpoints)
    alarms = blocking(Client.alarms)
    alarm_disarm = blocking(Client.alarm_disarm)
    update = blocking(Client.update)
    quota_set = blocking(Client.quota_set)
    quota_get = blocking(Client.quota_get)
    quotas = blocking(Client.quotas)
    quota_remove = blocking(Client.quota_remove)
    jobs = blocking(Client.jobs)
    steps = blocking(Client.steps)
    call = blocking(Client.call)
