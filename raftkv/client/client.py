"""The asyncio client."""

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from random import Random, SystemRandom
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from google.protobuf.message import Message

from raftkv.client import threads
from raftkv.client.admin_methods import QUOTA_LIST, AuthMethods, ClusterMethods, QuotaMethods
from raftkv.client.environment import AMBIGUOUS_DEFAULT, complete, is_default_ambiguous
from raftkv.client.exit_handlers import HELD_LEASES, REVOKE_TIMEOUT_S
from raftkv.client.forked import keep_in_child, load
from raftkv.client.key_methods import KeyMethods, UpdateMethods
from raftkv.client.lease import LeaseMethods
from raftkv.client.recipe_methods import RecipeMethods, RendezvousMethods, TimeLimitedKV, WaitingKV
from raftkv.client.transport.channel import Channel, Metadata
from raftkv.client.transport.connection_status import ConnectionListener, ConnectionState, ConnectionStatus, ConnectionTracker
from raftkv.client.transport.credentials import Credentials, ReloadingTLS, TLSConfig, read_password
from raftkv.client.transport.dispatcher import CallDispatcher, ServerKind
from raftkv.client.transport.endpoint import ServerAddress, parse_endpoint, parse_endpoints
from raftkv.client.transport.http2 import Http2Channel, resolve
from raftkv.client.transport.method import ALARM, LEASE_REVOKE, MEMBER_LIST, STATUS, UPDATE, Method
from raftkv.client.transport.options import DialOptions, Transport, parse_transport
from raftkv.client.transport.ping import ConnectionOptions
from raftkv.client.transport.retry import CLIENT_ID_BYTES
from raftkv.client.watch import WatchMethods
from raftkv.errors import (
    ArgumentError,
    ClientClosedError,
    ConfigError,
    PermissionDeniedError,
    QuotaNotFoundError,
    RaftKVError,
    UnimplementedError,
)
from raftkv.pb import rpc
from raftkv.pb.quota import ListQuotasRequest
from raftkv.pb.update import UpdateRequest, UpdateResponse
from raftkv.recipes.arguments import check_function, seconds, ttl, whole
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import subscribe

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

    from raftkv.client.jobs.worker import Place
    from raftkv.client.transport.spans import CallSpans

MAX_MESSAGE_BYTES = 64 * 1024 * 1024


class Client(
    AuthMethods,
    ClusterMethods,
    KeyMethods,
    LeaseMethods,
    QuotaMethods,
    RecipeMethods,
    RendezvousMethods,
    UpdateMethods,
    WatchMethods,
):
    """A client of a raftkv (or etcd) cluster, for asyncio.

    It connects on first use, keeps one connection, switches to another endpoint if that fails, and retries what is safe to retry
    (`raftkv.client.transport.retry`). Any number of tasks may use it, on one event loop at a time. After that loop has closed, as
    after `asyncio.run`, the client connects again on the next one. When the loop closes or the process exits, the client revokes
    its leases. After a fork both processes can use it: the child gets its own connections and client id.

    Args:
        endpoints: `host:port`, with or without `http://` or `https://`; a list, or a string with commas. None: RAFTKV_ENDPOINTS,
            or 127.0.0.1:2379. Only then user, password and TLS files that are not given here also come from the environment
            (RAFTKV_USER, RAFTKV_PASSWORD, RAFTKV_PASSWORD_FILE, RAFTKV_CACERT, RAFTKV_CERT, RAFTKV_KEY).
        timeout: Default timeout of a call in seconds, for all attempts together; None or math.inf: no limit.
        dial_timeout: Seconds for opening one connection.
        user: The user's name, if the cluster uses authentication. Tokens are requested and renewed automatically. None: the user
            of the certificate.
        password: The password of `user`.
        password_file: Instead of `password`: a file with it. It is read again after a rejected login, so the password can change.
        tls: TLS settings. None: plain text, except for `https://`, which then uses the system's certificate authorities.
        client_id: 16 bytes that no other client has or had. None: random, which is nearly always right.
        wait_for_ready: Whether a call waits until its timeout while no endpoint is reachable. False: it tries each endpoint once.
        max_message_bytes: The maximum size of a response.
        keepalive_after: Seconds without received data, while a call is pending, after which the server is pinged.
        keepalive_timeout: Seconds to wait for a response to the ping.
        rng: Chooses the first endpoint and the pauses between attempts.
        tracer: An OpenTelemetry tracer: each unary call gets a span, and the server's spans are its children.
        transport: "builtin", or "grpcio" or `GrpcioOptions`, for proxies, interceptors and credentials of grpcio.
            None: RAFTKV_TRANSPORT, or "builtin".
        open_channel: Opens the transport to an endpoint; None: HTTP/2 over TCP. For simulations and tests.

    Raises:
        ConfigError: An endpoint, file, number or id is invalid; or the client would use the default address, and
            ETCDCTL_ENDPOINTS names only others.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float | None = 5.0,
        dial_timeout: float = 2.0,
        user: str | None = None,
        password: str = "",
        password_file: str | os.PathLike[str] | None = None,
        tls: TLSConfig | None = None,
        client_id: bytes | None = None,
        wait_for_ready: bool = True,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
        keepalive_after: float = 1.0,
        keepalive_timeout: float = 2.0,
        rng: Random | None = None,
        tracer: "Tracer | None" = None,
        transport: Transport | None = None,
        open_channel: Callable[[ServerAddress], Channel] | None = None,
    ) -> None:
        self._is_ambiguous = endpoints is None and is_default_ambiguous()
        # In an adopted launch, `job()` has endpoints of its own, so only other uses fail.
        if self._is_ambiguous and load("raftkv.client.jobs.worker").ADOPTED_MEMBER not in os.environ:
            raise ConfigError(AMBIGUOUS_DEFAULT)
        access = complete(endpoints, user, password, tls, password_file=password_file)
        self._user = access.user
        self._password_file = file = access.password_file
        self._password = access.password if file is None else read_password(file, "password file")
        self._tls = tls = access.tls
        self._endpoints = parse_endpoints(access.endpoints, tls=tls is not None)
        self._timeout = inf if timeout is None else seconds("timeout", timeout)
        if client_id is not None and len(client_id) != CLIENT_ID_BYTES:
            raise ConfigError(f"a client id has {CLIENT_ID_BYTES} bytes, not {len(client_id)}")
        self._client_id = client_id
        self._wait_for_ready = wait_for_ready
        self._rng = rng if rng is not None else SystemRandom()
        files = None if tls is None else ReloadingTLS(tls)
        self._dial_options = DialOptions(
            timeout=ttl("dial_timeout", dial_timeout),
            tls=files,
            server_name=None if tls is None else tls.server_name,
            grpcio=parse_transport(transport, tls),
            tls_files=None if files is None else files.config,
            connection=ConnectionOptions(
                max_message_bytes=whole("max_message_bytes", max_message_bytes, least=1),
                keepalive_after=ttl("keepalive_after", keepalive_after),
                keepalive_timeout=ttl("keepalive_timeout", keepalive_timeout),
            ),
        )
        self._open_channel = open_channel or self._open_http2_channel
        self._dispatcher: CallDispatcher | None = None
        self._closing: asyncio.Task[None] | None = None
        self._listeners: dict[object, ConnectionListener] = {}
        store = WaitingKV(self)
        self._sessions = Sessions(store, self._get_dispatcher)
        self._sessions.update = self._update_on_raftkv
        self._sessions.may_limit_claims = self._may_limit_claims
        self._sessions.rng = self._rng
        self._sessions.key_owners = store.owners
        self._sessions.start_thread = threads.start_callback
        self._sessions.watches_interrupted = self._watches_interrupted
        self._sessions.is_connected = self._is_connected
        self._sessions.limit_calls(TimeLimitedKV(self), self._timeout)
        self._closed = False
        self._member_clients: dict[str, Client] = {}
        """At most one, by its endpoint: for `job()` in an adopted launch."""
        self._spans = None if tracer is None else _spans_of(tracer)

    def _client_of_job(self, place: "Place | None") -> Client:
        member = load("raftkv.client.jobs.worker").adopted_member(place)
        if member is None or self._closed or self.endpoints == (member.endpoints,):
            return self
        if member.endpoints not in self._member_clients:
            self._member_clients.setdefault(member.endpoints, Client(member.endpoints, tls=member.tls, timeout=self._timeout))
        return self._member_clients[member.endpoints]

    async def _update_on_raftkv(self, request: UpdateRequest) -> UpdateResponse | None:
        return await self.call(UPDATE, request) if self._get_dispatcher().kind is ServerKind.RAFTKV else None

    async def _may_limit_claims(self, items: bytes) -> bool:
        if self._get_dispatcher().kind is ServerKind.OTHER:
            return False
        try:
            listed = await self.call(QUOTA_LIST, ListQuotasRequest(items=items))
            if listed.HasField("limits_claims"):
                return listed.limits_claims
            with suppress(QuotaNotFoundError):  # 0.9 lists all quotas only to a user that may read all keys
                await self.quota_get("")
        except UnimplementedError:
            return False
        except PermissionDeniedError:
            return True
        covering = [each.quota for each in listed.quotas if items.startswith(each.quota.prefix)]
        return any(quota.HasField("max_keys") or quota.HasField("max_bytes") for quota in covering)

    def _is_connected(self) -> bool:
        return self._dispatcher is not None and self._dispatcher.connection.endpoint is not None

    def _watches_interrupted(self) -> bool:
        dispatcher = self._dispatcher
        return dispatcher is not None and dispatcher.watches.last_failure is not None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._described()}>"

    def _described(self) -> str:
        """The endpoints and the user, for reprs."""
        user = "" if self._user is None else f" user={self._user!r}"
        return ",".join(self.endpoints) + (" tls" if self._tls is not None else "") + user + (" closed" if self._closed else "")

    def __reduce__(self) -> tuple[Callable[[], Self], tuple[()]]:
        """A copy, also in another process, is a new client with the same arguments and its own connections."""
        return partial(type(self), **self._arguments()), ()

    def _arguments(self) -> dict[str, Any]:
        """The arguments for another client like this one. Raises ArgumentError."""
        if self._spans is not None or self._open_channel != self._open_http2_channel:
            raise ArgumentError("a client with a tracer or open_channel cannot be copied or pickled: make another Client there")
        dial, limits = self._dial_options, self._dial_options.connection
        endpoints = [("https://" if endpoint.tls else "http://") + str(endpoint) for endpoint in self._endpoints]
        return {
            "endpoints": None if self._is_ambiguous else endpoints,
            "timeout": self._timeout,
            "dial_timeout": dial.timeout,
            "user": self._user or "",
            "password": "" if self._password_file else self._password,
            "password_file": self._password_file,
            "tls": self._tls,
            "transport": dial.grpcio or "builtin",
            "wait_for_ready": self._wait_for_ready,
            "max_message_bytes": limits.max_message_bytes,
            "keepalive_after": limits.keepalive_after,
            "keepalive_timeout": limits.keepalive_timeout,
        }

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Revokes the client's leases and closes its connections; pending calls fail. Idempotent.

        What the client still holds is lost, and its blocks end, before its lease is revoked. If the caller is cancelled, for example by that loss, this
        continues in the background.

        Raises:
            RaftKVError: The client is in use on another event loop.
        """
        dispatcher = self._dispatcher
        if dispatcher is not None and not dispatcher.inherited and not dispatcher.ended:
            self._get_dispatcher()
            self._sessions.excuse_caller()
            closing = self._closing
            if closing is None or closing.done() or closing.get_loop() is not dispatcher.loop:
                closing = self._closing = dispatcher.loop.create_task(self._close(dispatcher), name="close the client")
                keep_in_child(closing)
            await asyncio.wait([closing])
            closing.result()
        self._closed = True
        for client in self._member_clients.values():
            await client.close()

    async def _close(self, dispatcher: CallDispatcher) -> None:
        await self._sessions.close()
        dispatcher.close_keepalives()
        at_work = self._sessions.revoke_after_work(self._revoke_at_exit)
        await self._revoke(dispatcher, [lease for lease in HELD_LEASES.of_client(self._revoke_at_exit) if lease not in at_work])
        self._closed = True
        dispatcher.connection.closed()
        await dispatcher.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints in use, as `host:port`."""
        return tuple(str(endpoint) for endpoint in self._endpoints)

    @property
    def connection(self) -> ConnectionStatus:
        """Whether the cluster responds, and at which endpoint, as of the last call, renewal or event. Makes no call."""
        dispatcher = self._dispatcher
        if dispatcher is None or dispatcher.inherited or dispatcher.ended:
            return ConnectionStatus(ConnectionState.CLOSED if self._closed else ConnectionState.IDLE)
        return dispatcher.connection.status

    def on_connection_change(self, listener: ConnectionListener) -> Callable[[], None]:
        """Calls `listener` with each new value of `connection`. Returns a function that stops this.

        `listener` runs on the client's event loop and must not block; it may be a coroutine function.
        """
        check_function("listener", listener, may_be_coroutine_function=True, called_with=("status",))
        return subscribe(self._listeners, listener)

    # --- the cluster

    async def status(self, endpoint: str | None = None, *, timeout: float | None = None) -> rpc.StatusResponse:
        """The status of one node: the one at `endpoint`, or the current one."""
        return await self.call(STATUS, rpc.StatusRequest(), endpoint=endpoint, timeout=timeout)

    async def members(self, *, linearizable: bool = True, timeout: float | None = None) -> rpc.MemberListResponse:
        """The members of the cluster. Without `linearizable`, from the data of the endpoint, which may be stale."""
        return await self.call(MEMBER_LIST, rpc.MemberListRequest(linearizable=linearizable), timeout=timeout)

    async def sync_endpoints(self, *, timeout: float | None = None) -> tuple[str, ...]:
        """Replaces the endpoints by the client URLs that the members advertise, and returns them.

        If no member advertises any, the endpoints stay. With TLS, plain-text URLs are ignored.
        """
        response = await self.members(timeout=timeout)
        encrypted = self._tls is not None
        urls = [url for member in response.members for url in member.clientURLs if not (encrypted and url.startswith("http:"))]
        if urls:
            self._endpoints = parse_endpoints(urls, tls=encrypted)
            self._get_dispatcher().use_endpoints(self._endpoints)
        return self.endpoints

    async def alarms(self, *, timeout: float | None = None) -> rpc.AlarmResponse:
        """The active alarms."""
        return await self.call(ALARM, rpc.AlarmRequest(action=rpc.AlarmRequest.GET), timeout=timeout)

    async def alarm_disarm(
        self, member_id: int = 0, *, alarm: rpc.AlarmType | None = None, timeout: float | None = None
    ) -> list[rpc.AlarmMember]:
        """Disarms the alarms of one member (0: all members) and one type (None: all types), and returns them."""
        raised = (await self.alarms(timeout=timeout)).alarms
        chosen = [one for one in raised if member_id in {0, one.memberID} and alarm in {None, one.alarm}]
        for one in chosen:
            request = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=one.memberID, alarm=one.alarm)
            await self.call(ALARM, request, timeout=timeout)
        return chosen

    async def call[Response: Message](
        self,
        method: Method[Response],
        request: Message,
        *,
        metadata: Metadata = (),
        endpoint: str | None = None,
        timeout: float | None = None,
    ) -> Response:
        """Calls any unary gRPC method; all other methods of the client use this one. With `endpoint`, does not switch to another one."""
        target = None if endpoint is None else parse_endpoint(endpoint, tls=self._tls is not None)
        limit = self._timeout if timeout is None else seconds("timeout", timeout)
        if self._spans is None:
            return await self._get_dispatcher().call(method, request, timeout=limit, metadata=metadata, endpoint=target)
        with self._spans.around(method.path) as more:
            return await self._get_dispatcher().call(
                method, request, timeout=limit, metadata=(*metadata, *more), endpoint=target
            )

    def _shared_dispatcher(self) -> CallDispatcher | None:
        """The dispatcher, for `DirectClient`; any thread may call this. None: there is no working one, or the client has a
        tracer, for which only `call` creates spans.
        """
        dispatcher = self._dispatcher
        return None if dispatcher is None or dispatcher.inherited or dispatcher.ended or self._spans is not None else dispatcher

    # --- the dispatcher

    def _get_dispatcher(self) -> CallDispatcher:
        """The dispatcher of the running event loop; a new one on first use, and in a forked child."""
        dispatcher = self._dispatcher
        if dispatcher is not None and not dispatcher.inherited and not dispatcher.ended:
            if dispatcher.loop is not asyncio.get_running_loop():
                raise RaftKVError(
                    "the client is in use on another event loop, which is still open: make a Client for each loop, "
                    "or a BlockingClient, which all threads and loops can share"
                )
            return dispatcher
        if self._closed:
            raise ClientClosedError
        self._dispatcher = self._new_dispatcher(
            self._client_id if dispatcher is None else None, wait_for_ready=self._wait_for_ready
        )
        self._dispatcher.connection = ConnectionTracker(self._listeners)
        self._dispatcher.end_with_loop(self._end_with_loop)
        return self._dispatcher

    def _new_dispatcher(self, client_id: bytes | None, *, wait_for_ready: bool) -> CallDispatcher:
        """Creates a dispatcher on the running event loop. `client_id`: None: random."""
        if self._is_ambiguous:
            raise ConfigError(AMBIGUOUS_DEFAULT)
        self._dial_options.check_process()
        return CallDispatcher(
            self._endpoints,
            self._open_channel,
            client_id=client_id or os.urandom(CLIENT_ID_BYTES),
            rng=self._rng,
            wait_for_ready=wait_for_ready,
            credentials=None if self._user is None else Credentials(self._user, self._password, self._password_file),
            resolve=partial(resolve, self._dial_options) if self._open_channel == self._open_http2_channel else None,
        )

    async def _end_with_loop(self) -> None:
        """Called when the event loop is about to close. Revokes the leases, which count as lost from now on."""
        dispatcher = self._get_dispatcher()
        at_work = await self._sessions.abandon()
        await self._sessions.finish_undoing()
        leases = [lease for lease in HELD_LEASES.of_client(self._revoke_at_exit) if lease not in at_work]
        with suppress(TimeoutError, RuntimeError):  # RuntimeError: at exit, no thread can be started to resolve names
            async with asyncio.timeout(REVOKE_TIMEOUT_S):
                await self._revoke(dispatcher, leases)
        for lease in leases:  # also after the timeout, so that the exit does not wait for them once more
            HELD_LEASES.remove(self._revoke_at_exit, lease)
        await dispatcher.disconnect()

    async def _revoke_at_exit(self, leases: Sequence[int]) -> None:
        """Revokes leases over new connections, for `exit_handlers`."""
        dispatcher = self._new_dispatcher(None, wait_for_ready=False)
        try:
            await self._revoke(dispatcher, leases)
        finally:
            await dispatcher.close()

    async def _revoke(self, dispatcher: CallDispatcher, leases: Sequence[int]) -> None:
        """Revokes leases. If the cluster is unreachable, they expire by themselves."""

        async def revoke(lease: int) -> None:
            with suppress(RaftKVError):
                await dispatcher.call(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease), timeout=REVOKE_TIMEOUT_S)
            HELD_LEASES.remove(self._revoke_at_exit, lease)  # not if it is cancelled: then the end of the loop revokes it

        async with asyncio.TaskGroup() as tasks:
            for lease in leases:
                tasks.create_task(revoke(lease))

    def _open_http2_channel(self, endpoint: ServerAddress) -> Channel:
        return Http2Channel(endpoint, self._dial_options)


def _spans_of(tracer: "Tracer") -> "CallSpans":
    """Loads the module on use, because it needs OpenTelemetry, an optional dependency."""
    spans: CallSpans = load("raftkv.client.transport.spans").CallSpans(tracer)
    return spans
