"""`Watch`: the changes of a range of keys, across reconnects; and the client's methods that create watches."""

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from math import inf, isinf
from types import TracebackType
from typing import TYPE_CHECKING, Self

from raftkv.client.client_part import ClientPart
from raftkv.client.forked import deferred
from raftkv.client.request import Data, describe_range, range_request, watch_request
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.client.transport.method import RANGE
from raftkv.client.transport.subscription import Subscription, WatchBatch
from raftkv.errors import ConnectError, DeadlineExceededError
from raftkv.pb import kv, rpc
from raftkv.recipes.arguments import flag, optional_seconds, seconds
from raftkv.recipes.requests import ALL_KEYS
from raftkv.recipes.waiters import within

if TYPE_CHECKING:
    from raftkv.client.live_config import LiveConfig
    from raftkv.recipes.tree_cache import TreeCache
else:
    LiveConfig = deferred("raftkv.client.live_config", "LiveConfig")


class Watch:
    """The changes of a range of keys, in order, from one revision on, without gaps or duplicates.

    async with client.watch("job/7/", prefix=True) as watch:   # gets every change from here on
        async for batch in watch:
            for event in batch.events: ...

    It continues after lost connections, failed nodes and leader changes, and leaves a node that has lost its leader. While its
    range does not change, its position still follows the cluster's revision, so that a compaction does not end it. All watches of
    a client share one stream. Unread events are buffered up to a limit; beyond that the server's history keeps them. Only one
    task may read it.

    Raises, while it is read:
        WatchCompactedError: The next changes have been compacted. Its `compact_revision` is the oldest one left.
        HistoryReplacedError: The cluster was restored from a backup, so changes may be missing. It is a WatchCompactedError.
        RequestError: The server cancelled the watch, for example with PermissionDeniedError.
        ClientClosedError: The client was closed.
    """

    def __init__(self, session: Callable[[], CallDispatcher], create: rpc.WatchCreateRequest, *, timeout: float) -> None:
        """`session` returns the client's dispatcher. `timeout`: seconds for `open`."""
        self._make_dispatcher = session
        self._create = create
        self._timeout = timeout
        self._dispatcher: CallDispatcher | None = None
        self._subscription: Subscription | None = None
        self._ends_on_refusal = False

    async def open(self) -> None:
        """Returns when a server has created the watch. Later changes are not missed.

        Raises ConnectError, DeadlineExceededError, and the errors of reading.
        """
        if self._subscription is not None:
            raise RuntimeError("a watch can be opened only once")
        dispatcher = self._dispatcher = self._make_dispatcher()
        subscription = self._subscription = Subscription(self._create, on_room=dispatcher.watches.resume, newest=self._newest)
        subscription.ends_on_refusal = self._ends_on_refusal
        dispatcher.watches.begin(subscription)
        try:
            async with asyncio.timeout(None if isinf(self._timeout) else self._timeout):
                await subscription.established.wait()
            subscription.check_created()
        except TimeoutError:
            self.close()
            failure = dispatcher.watches.last_failure
            if isinstance(failure, ConnectError):
                raise failure from None
            because = f": {failure}" if failure is not None else ""
            raise DeadlineExceededError(f"no watch within {self._timeout:g} s{because}") from None
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Cancels the watch, which ends the reader's iteration. Idempotent."""
        if self._dispatcher is not None and self._subscription is not None and not self._dispatcher.inherited:
            self._dispatcher.watches.end(self._subscription)

    def __repr__(self) -> str:
        """Includes whether the watch is open, and its revision."""
        subscription = self._subscription
        state = "not open" if subscription is None else f"revision={subscription.revision} {subscription.state.value}"
        return f"<Watch {describe_range(self._create.key, self._create.range_end)} {state}>"

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def inherited(self) -> bool:
        """Whether this process was forked after the watch was opened. The watch then belongs to the parent."""
        return self._dispatcher is not None and self._dispatcher.inherited

    @property
    def revision(self) -> int:
        """All changes up to this revision have been read from the watch; a new watch can continue from the next one."""
        return self._opened().revision

    def request_progress(self) -> None:
        """Requests a progress notification, which arrives as a batch without events, on all watches of the client.

        A server that is still sending history may not respond; then request again. (etcd before 3.5.8 does respond, and older
        events may follow.)
        """
        self._opened()
        assert self._dispatcher is not None
        self._dispatcher.watches.request_progress()

    async def next(self, *, timeout: float | None = None) -> WatchBatch | None:
        """Returns the next batch, or None if the watch was closed. Raises TimeoutError if none arrives within `timeout` seconds."""
        subscription = self._opened()
        async with within(optional_seconds("timeout", timeout), lambda: "no event"):
            return await subscription.next()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        batch = await self._opened().next()
        if batch is None:
            raise StopAsyncIteration
        return batch

    async def events(self) -> AsyncIterator[kv.Event]:
        """Iterates over single events instead of batches."""
        async for batch in self:
            for event in self._opened().one_by_one(batch):
                yield event

    async def _newest(self) -> rpc.ResponseHeader:
        """Makes a linearizable read and returns its header. A user with access to a range may read its first key."""
        assert self._dispatcher is not None
        request = range_request(self._create.key or ALL_KEYS, keys_only=True)
        return (await self._dispatcher.call(RANGE, request, timeout=inf)).header

    def _opened(self) -> Subscription:
        if self._subscription is None or self._dispatcher is None:
            raise RuntimeError("the watch is not open: use it in a `with` block (`async with` for asyncio)")
        self._dispatcher.check_process("the watch")
        return self._subscription


# --- the client's methods


class WatchMethods(ClientPart):
    """The part of `Client` for watches."""

    @abstractmethod
    def tree_cache(self, prefix: Data) -> "TreeCache":
        """As `RecipeMethods.tree_cache`."""

    def watch(
        self,
        key: Data,
        range_end: Data | None = None,
        *,
        prefix: bool = False,
        from_key: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress_notify: bool = False,
        timeout: float | None = None,
    ) -> Watch:
        """Watches a range of keys (as in `range`), for `async with` and `async for`.

        Args:
            key: The first key.
            range_end: The end of the range, exclusive; None: only `key`.
            prefix: All keys that start with `key`.
            from_key: All keys from `key` on.
            start_revision: The first revision to report; 0: from now on.
            prev_kv: Include the previous key-value pair in each event.
            puts: Report puts.
            deletes: Report deletes.
            progress_notify: Also report the revision from time to time while nothing changes.
            timeout: Seconds for opening the watch. Reading has no timeout.
        """
        create = watch_request(
            key,
            range_end,
            prefix=prefix,
            from_key=from_key,
            start_revision=start_revision,
            prev_kv=prev_kv,
            puts=puts,
            deletes=deletes,
            progress_notify=progress_notify,
        )
        return Watch(self._get_dispatcher, create, timeout=self._timeout if timeout is None else seconds("timeout", timeout))

    def live_config(
        self, prefix: Data, defaults: Mapping[str, object] | None = None, *, timeout: float = 2.0, keep_last_good: bool = False
    ) -> "LiveConfig":
        """The keys under a prefix as settings that follow the cluster, for `async with`. It also starts while the cluster is
        unreachable.

        Args:
            prefix: The prefix of the keys. The rest of a key is the name of the setting.
            defaults: Values for names without a key, and before the first contact: strings, or anything that JSON can represent.
            timeout: Seconds for which opening it waits for the cluster.
            keep_last_good: If a value has the wrong type, `get_int` and the like log a warning and return the last valid one.
        """
        return LiveConfig(
            partial(self.tree_cache, prefix),
            self._get_dispatcher,
            defaults or {},
            seconds("timeout", timeout),
            keep_last_good=flag("keep_last_good", keep_last_good),
        )
