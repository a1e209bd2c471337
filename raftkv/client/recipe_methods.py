"""The client's methods that create recipes (locks, elections and so on) and objects for training jobs. Creating one sends nothing.

Their classes are loaded on first use, because most programs need few of them. `WaitingKV` and `TimeLimitedKV` implement the
Protocol through which recipes use the cluster (`raftkv.recipes.protocol`).
"""

from abc import abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from functools import wraps
from math import inf
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, cast, overload

from raftkv.client.client_part import ClientPart
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.forked import deferred, load
from raftkv.client.lease import HeldLease, LeaseMethods
from raftkv.client.owners import ReportedOwners
from raftkv.client.request import Data, is_read
from raftkv.client.transport.dispatcher import CallDispatcher, ServerKind
from raftkv.client.transport.lease_keepalive import LeaseRenewer
from raftkv.client.transport.method import LEASE_GRANT, RANGE, READ_TXN, TXN
from raftkv.client.transport.subscription import Subscription
from raftkv.client.watch import Watch
from raftkv.errors import ClientClosedError, LostError, RaftKVError
from raftkv.pb import rpc
from raftkv.recipes.arguments import DEFAULT_TTL_S, MAX_ATTEMPTS, RETRY_DELAY_S, check_not_generator, text, whole_ttl
from raftkv.recipes.protocol import WatchCreated
from raftkv.recipes.reads import read_as_ranges
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import is_method_call

if TYPE_CHECKING:
    from raftkv.client.elector import Elector
    from raftkv.client.jobs.rendezvous import Rendezvous
    from raftkv.client.jobs.worker import Place, Worker
    from raftkv.pb.rendezvous import JobStatus, JobSteps
    from raftkv.recipes.barrier import Barrier, DoubleBarrier
    from raftkv.recipes.counter import Counter
    from raftkv.recipes.election import Election, Leadership
    from raftkv.recipes.health import Healthy
    from raftkv.recipes.held import Token
    from raftkv.recipes.lock import Lock, ReadWriteLock
    from raftkv.recipes.party import Party
    from raftkv.recipes.queue import Queue
    from raftkv.recipes.semaphore import Semaphore
    from raftkv.recipes.tree_cache import TreeCache
else:
    Elector = deferred("raftkv.client.elector", "Elector")
    Rendezvous = deferred("raftkv.client.jobs.rendezvous", "Rendezvous")
    Worker = deferred("raftkv.client.jobs.worker", "Worker")
    Barrier = deferred("raftkv.recipes.barrier", "Barrier")
    DoubleBarrier = deferred("raftkv.recipes.barrier", "DoubleBarrier")
    Counter = deferred("raftkv.recipes.counter", "Counter")
    Election = deferred("raftkv.recipes.election", "Election")
    Lock = deferred("raftkv.recipes.lock", "Lock")
    ReadWriteLock = deferred("raftkv.recipes.lock", "ReadWriteLock")
    Party = deferred("raftkv.recipes.party", "Party")
    Queue = deferred("raftkv.recipes.queue", "Queue")
    Semaphore = deferred("raftkv.recipes.semaphore", "Semaphore")
    TreeCache = deferred("raftkv.recipes.tree_cache", "TreeCache")


class LeaderOnly(Protocol):
    """The decorator that `leader_only` returns, for functions and for methods."""

    @overload
    def __call__[**P, Result](
        self, work: "Callable[Concatenate[Leadership, P], Awaitable[Result]]", /
    ) -> Callable[P, Coroutine[Any, Any, Result]]: ...

    @overload
    def __call__[Owner, **P, Result](
        self, work: "Callable[Concatenate[Owner, Leadership, P], Awaitable[Result]]", /
    ) -> Callable[Concatenate[Owner, P], Coroutine[Any, Any, Result]]: ...


class RecipeMethods(ClientPart):
    """The part of `Client` for recipes.

    `ttl` is the time in seconds after which a process that died or was disconnected loses what it holds. All recipes with the
    same `ttl` share one lease, which the client keeps alive until it is closed.

    While the cluster is unreachable, methods of recipes fail after the client's `timeout`, as `get` does. Only waits for other
    clients (for a held lock, an item in an empty queue, a barrier) may last longer; they have a `timeout` of their own.
    """

    _sessions: Sessions

    def lock(
        self,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        timeout: float | None = None,
        blocking: bool = True,
        delay: float = 0.0,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> "Lock":
        """A lock for one holder at a time among all clients of the cluster. Clients get it in the order of their requests.

        Use it with `async with`, which releases it at the end, or call `acquire` and `release`.

        Args:
            name: The name of the lock.
            ttl: Seconds after which a holder that died or was disconnected loses it.
            timeout: Maximum wait for another holder in seconds; then TimeoutError. None: no limit.
            blocking: False: do not wait for another holder, but raise NotAcquiredError.
            delay: Seconds for which no client can acquire the lock after this holder has lost it.
            disconnect_grace: Seconds after which a holder loses the lock if its connection has closed unexpectedly, for example
                because it was killed. None: after `ttl`.
            stop_timeout: As for `election`.
        """
        return Lock(
            self._sessions,
            name,
            ttl=ttl,
            timeout=timeout,
            blocking=blocking,
            delay=delay,
            disconnect_grace=disconnect_grace,
            stop_timeout=stop_timeout,
        )

    def read_write_lock(self, name: str | bytes, *, ttl: float = DEFAULT_TTL_S) -> "ReadWriteLock":
        """A lock for many readers or one writer, in the order of their requests. Its `read()` and `write()` are used like a
        `lock`. While a lock or election uses the name, they raise NameConflictError, and the reverse.
        """
        return ReadWriteLock(self._sessions, name, ttl=ttl)

    def semaphore(
        self,
        name: str | bytes,
        limit: int,
        *,
        count: int = 1,
        label: str = "",
        ttl: float = DEFAULT_TTL_S,
        timeout: float | None = None,
        blocking: bool = True,
        delay: float = 0.0,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> "Semaphore":
        """As `lock`, with `limit` numbered slots. `slots` of a hold has its numbers.

        All clients must pass the same limit, unless `set_limit` has stored one. Each hold takes `count` slots, all or none.
        `label` is a text that `raftkv describe` shows beside the holder.
        """
        return Semaphore(
            self._sessions,
            name,
            limit,
            count=count,
            label=label,
            ttl=ttl,
            timeout=timeout,
            blocking=blocking,
            delay=delay,
            disconnect_grace=disconnect_grace,
            stop_timeout=stop_timeout,
        )

    def barrier(self, name: str | bytes) -> "Barrier":
        """A barrier that one client raises (`hold`), others wait at (`wait`), and any client removes (`release`)."""
        return Barrier(self._sessions, name)

    def double_barrier(
        self, name: str | bytes, count: int, *, ttl: float = DEFAULT_TTL_S, timeout: float | None = None
    ) -> "DoubleBarrier":
        """An `async with` block that `count` clients enter together and leave together.

        `timeout`: maximum wait for the others in seconds, at the start and at the end; then TimeoutError. None: no limit.
        """
        return DoubleBarrier(self._sessions, name, count, ttl=ttl, timeout=timeout)

    def queue(
        self,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        max_attempts: int | None = MAX_ATTEMPTS,
        retry_delay: float = RETRY_DELAY_S,
        time_limit: float | None = None,
    ) -> "Queue":
        """A queue of work, first in, first out, or by priority.

        Args:
            name: The name of the queue.
            ttl: Seconds after which another client gets the work of one that died or was disconnected.
            max_attempts: Number of failed attempts after which an item becomes a dead letter; None: no limit.
            retry_delay: Seconds before an item is available again after a failed attempt. Doubles with each further failure.
            time_limit: Seconds after which a claim ends as a failed attempt, even if its worker lives; None: no limit.
        """
        return Queue(self._sessions, name, ttl=ttl, max_attempts=max_attempts, retry_delay=retry_delay, time_limit=time_limit)

    def counter(self, name: str | bytes) -> "Counter":
        """A number that many clients can change at the same time."""
        return Counter(self._sessions, name)

    def party(self, name: str | bytes, *, ttl: float = DEFAULT_TTL_S) -> "Party":
        """A group whose members come and go, each with some data, such as an address."""
        return Party(self._sessions, name, ttl=ttl)

    def tree_cache(self, prefix: Data) -> "TreeCache":
        """A local copy of all keys under a prefix, which follows the cluster during its `async with` block."""
        return TreeCache(self._sessions, prefix)

    def election(
        self,
        name: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        stop_timeout: float | None = None,
    ) -> "Election":
        """A leader election: become the leader with `campaign` or `run`, and follow the leader with `leader` and `observe`.

        Args:
            name: The name of the election.
            ttl: Seconds after which a leader that died or was disconnected is replaced.
            disconnect_grace: Seconds after which a leader is replaced if its connection has closed unexpectedly, for example
                because it was killed. None: after `ttl`.
            stop_timeout: Seconds after which a planned end deletes the key although the work has not left; math.inf: never.
                None: `ttl` after failed health checks, and otherwise never.
        """
        return Election(self._sessions, name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout)

    async def elect[Result](
        self,
        name: str | bytes,
        work: "Callable[[Leadership], Awaitable[Result]]",
        *,
        value: Data = b"",
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        on_lost: Callable[[LostError], object] | None = None,
        healthy: "Healthy | None" = None,
        stop_timeout: float | None = None,
    ) -> Result:
        """Runs `work` while this process leads the election `name`, and returns its result; see `Election.run`."""
        return await self.election(name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout).run(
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
    ) -> LeaderOnly:
        """Decorates a coroutine function: a call waits until this process leads, then runs the function while it does.

        @client.leader_only("scheduler")
        async def schedule(leadership, jobs): ...      # called as: await schedule(jobs)

        The function gets the leadership as its first argument (a method as its first after `self`), followed by the caller's
        arguments. `healthy`: as for `elector`.
        """
        election = self.election(name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout)

        def decorate[Result](work: Callable[..., Awaitable[Result]]) -> Callable[..., Coroutine[Any, Any, Result]]:
            check_not_generator("work", work)

            @wraps(work)
            async def elected(*args: Any, **options: Any) -> Result:
                own = 1 if is_method_call(work, args) else 0
                return await election.run(
                    lambda leadership: work(*args[:own], leadership, *args[own:], **options),
                    value,
                    on_lost=on_lost,
                    healthy=healthy,
                )

            return elected

        return cast("LeaderOnly", decorate)

    def elector(
        self,
        name: str | bytes,
        *,
        value: Data = b"",
        ttl: float = DEFAULT_TTL_S,
        disconnect_grace: float | None = None,
        on_started_leading: "Callable[[Leadership], object] | None" = None,
        on_stopped_leading: Callable[[], object] | None = None,
        healthy: "Healthy | None" = None,
        stop_timeout: float | None = None,
    ) -> "Elector":
        """A candidate that campaigns in the background from `start` to `stop`, again after each loss. See `Elector.working`.

        Args:
            name: The name of the election.
            value: What the other clients see of the leader.
            ttl: As for `election`.
            disconnect_grace: As for `election`. A leader that could not reconnect for this time stops leading.
            on_started_leading: Called with the leadership. A coroutine may run for the whole term, and is cancelled at its end.
                If it raises an error, that is logged and the next candidate leads.
            on_stopped_leading: Called at the end of each term, after `on_started_leading` has ended and before resigning.
            healthy: A health check; see `HealthCheck`. An unhealthy process does not campaign, and an unhealthy leader hands over.
            stop_timeout: As for `election`.
        """
        election = self.election(name, ttl=ttl, disconnect_grace=disconnect_grace, stop_timeout=stop_timeout)
        return Elector(election, self._get_dispatcher, value, on_started_leading, on_stopped_leading, healthy=healthy)

    async def verify(self, token: "Token") -> bool:
        """Whether the holder of a fencing token still holds the lock, according to the cluster."""
        return await token.verify(self._sessions.calls)


# --- training jobs


class RendezvousMethods(ClientPart):
    """The part of `Client` for training jobs, which only raftkv has."""

    @property
    @abstractmethod
    def endpoints(self) -> tuple[str, ...]:
        """As `Client.endpoints`."""

    @abstractmethod
    def lease(self, ttl: int, *, disconnect_grace: float | None = None) -> HeldLease:
        """As `LeaseMethods.lease`."""

    @abstractmethod
    def _client_of_job(self, place: "Place | None") -> RendezvousMethods:
        """This client, or in an adopted launch one of the temporary member."""

    def rendezvous(self, job: Data) -> "Rendezvous":
        """A training job: read its status, close it, or take part in it. Makes no call."""
        return Rendezvous(self, self._get_dispatcher, text(job, "the name of a job"))

    def job(self, place: "Place | None" = None) -> "Worker":
        """The training job that this process belongs to: `place`, or the one in the environment, which raftkv sets for workers of
        torchrun.

        Makes no call. Raises ConfigError if there is neither.
        """
        client = self._client_of_job(place)
        return Worker(client, client._get_dispatcher, place)

    async def jobs(self, *, timeout: float | None = None) -> "Sequence[JobStatus]":
        """The status of all jobs that the user may read, by name."""
        jobs: Sequence[JobStatus] = await load("raftkv.client.jobs.calls").list_jobs(self, timeout)
        return jobs

    async def steps(self, *, timeout: float | None = None) -> "Sequence[JobSteps]":
        """The progress of all jobs that send heartbeats, by name, without their workers."""
        steps: Sequence[JobSteps] = await load("raftkv.client.jobs.calls").list_steps(self, timeout)
        return steps


# --- the KV protocol of the recipes


async def _transact(client: ClientPart, request: rpc.TxnRequest, timeout_s: float) -> rpc.TxnResponse:
    """Only raftkv gets a transaction of reads. There it saves a round trip, and a read of the history on disk."""
    if not is_read(request):
        return await client.call(TXN, request, timeout=timeout_s)
    dispatcher = client._get_dispatcher()
    # Only `Held.txn` has comparisons. It nests its reads, and etcd runs those through its log, where nothing cancels them.
    if dispatcher.kind is ServerKind.RAFTKV or request.compare:
        return await client.call(READ_TXN, request, timeout=timeout_s)
    deadline = dispatcher.loop.time() + timeout_s

    async def read(each: rpc.RangeRequest) -> rpc.RangeResponse:
        left_s = round(deadline - dispatcher.loop.time(), 3)
        return await client.call(RANGE, each, timeout=max(left_s, 0.001))

    return await read_as_ranges(read, request)


class _OpenWatch:
    """The client's `OpenWatch`."""

    def __init__(self, dispatcher: CallDispatcher, subscription: Subscription, cluster_id: int) -> None:
        self.cluster_id = cluster_id
        self._dispatcher = dispatcher
        self._subscription = subscription

    @property
    def live(self) -> bool:
        return self._dispatcher.watches.is_live(self._subscription)

    def report(self, *, resumed: Callable[[int], object], progressed: Callable[[int], object]) -> None:
        self._subscription.on_resumed = resumed
        self._subscription.on_progress = progressed

    def request_progress(self) -> bool:
        if self._dispatcher.kind is not ServerKind.RAFTKV:
            return False
        self._dispatcher.watches.request_own_progress()
        return True


class WaitingKV:
    """A `SessionKV` whose calls have no timeout: a client that waits for a lock does so across leader changes and restarts.

    The recipes apply the caller's own timeout, and closing the client ends all calls.
    """

    def __init__(self, client: LeaseMethods) -> None:
        self._client = client
        self._revoke_at_exit = client._revoke_at_exit
        self._renewers: dict[int, LeaseRenewer] = {}
        self.owners = ReportedOwners(client._get_dispatcher, client._timeout)

    async def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        return await self._client.call(RANGE, request, timeout=inf)

    async def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        return await _transact(self._client, request, inf)

    async def watch(
        self, request: rpc.WatchCreateRequest, *, created: WatchCreated | None = None
    ) -> AsyncGenerator[rpc.WatchResponse]:
        watch = Watch(self._client._get_dispatcher, request, timeout=inf)
        watch._ends_on_refusal = created is not None
        async with watch:
            if created is not None and (bookmark := watch._opened().bookmark) is not None:
                created(_OpenWatch(self._client._get_dispatcher(), watch._opened(), bookmark.cluster_id))
            async for batch in watch:
                if batch.events:
                    yield rpc.WatchResponse(header=batch.header, events=batch.events)
        raise ClientClosedError

    async def grant(self, ttl: int) -> rpc.LeaseGrantResponse:
        if HELD_LEASES.signalled:  # a new lease would outlive the process, and delay other clients for its TTL
            raise ClientClosedError
        HELD_LEASES.handle_signals()  # before the wait for the cluster, in which process 1 would ignore SIGTERM
        granted = await self._client.lease_grant(ttl)
        dispatcher = self._client._get_dispatcher()
        self._renewers = {lease: renewer for lease, renewer in self._renewers.items() if not renewer.dropped}
        HELD_LEASES.add(self._revoke_at_exit, granted.ID)
        self._renewers[granted.ID] = LeaseRenewer(granted.ID, granted.TTL, dispatcher.keepalives(), dispatcher.loop)
        self.owners.on_term(granted.header.raft_term)
        return granted

    async def keep_alive(self, lease: int) -> int:
        renewer = self._renewers[lease]
        ttl = await renewer.renew()
        self.owners.on_term(renewer.raft_term)
        if ttl <= 0:
            self._forget(lease)
        return ttl

    def end_with_connection(self, lease: int, grace: float, expired: Callable[[], None]) -> None:
        def on_end(error: RaftKVError | None) -> None:
            if error is None:
                self._forget(lease)
                expired()

        self._renewers[lease].bind(self._client._get_dispatcher().keepalives(grace), on_end)

    async def outlast_connection(self, lease: int, ttl: int) -> None:
        """Reverses `end_with_connection`: a closed connection never shortens what a renewal on another stream has promised."""
        dispatcher = self._client._get_dispatcher()
        renewer = LeaseRenewer(lease, ttl, dispatcher.keepalives(), dispatcher.loop)
        await renewer.renew()
        self._renewers[lease] = renewer

    async def revoke(self, lease: int) -> None:
        await self._client.lease_revoke(lease)
        self._forget(lease)

    def _forget(self, lease: int) -> None:
        HELD_LEASES.remove(self._revoke_at_exit, lease)
        if (renewer := self._renewers.pop(lease, None)) is not None:
            renewer.drop()


class TimeLimitedKV:
    """A `UnaryKV` whose calls obey the client's timeout, as `get` and `put` do: for requests that do not wait for other clients."""

    def __init__(self, client: ClientPart) -> None:
        self._client = client

    async def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        return await self._client.call(RANGE, request)

    async def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        return await _transact(self._client, request, self._client._timeout)

    async def grant(self, ttl: int) -> rpc.LeaseGrantResponse:
        """Grants a lease that is never renewed, so it expires."""
        return await self._client.call(LEASE_GRANT, rpc.LeaseGrantRequest(TTL=whole_ttl("the pause", ttl)))
