"""Multiplexes all watches of a client on one stream, and creates them again whenever the stream is new.

The client chooses the watch ids, from 1 upwards, and never uses one twice on a stream, so late events of a cancelled watch are
ignored. The server reports a rejected watch with the id -1. It handles creations in order, so the rejection belongs to the oldest
pending one.

While a watch gets no events, its position must still advance, or a compaction would end it. So the stream requests progress when
it is new and every few seconds, and the server sends a notification at each compaction.

The stream also detects a server with another history than before (`subscription.Bookmark`). Because that server may just be
behind, a linearizable read decides.
"""

import re
from asyncio import TimerHandle, sleep
from collections.abc import Callable
from contextlib import suppress

from raftkv.client.transport.channel import Metadata, StreamCall
from raftkv.client.transport.credentials import AuthenticatedStream
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.method import WATCH_PATH
from raftkv.client.transport.reconnecting_stream import ReconnectingStream, StreamContext
from raftkv.client.transport.retry import MAX_BACKOFF_S
from raftkv.client.transport.subscription import Bookmark, Subscription, SubscriptionState
from raftkv.errors import (
    BY_TEXT,
    ClientClosedError,
    Code,
    ConnectError,
    HistoryReplacedError,
    PermissionDeniedError,
    RaftKVError,
    RequestError,
    WatchCompactedError,
)
from raftkv.pb import rpc

ALL_WATCHES = -1
"""The id of a progress notification for all watches; in a response to a creation, that of a rejection."""
VERSION_HEADER = b"raftkv-version"
"""The metadata of raftkv, which responds to a progress request only when every watch has caught up."""
PROGRESS_INTERVAL_S = 10.0
"""Seconds between two progress requests."""
LINGER_S = 1.0
"""The stream stays open for this time after its last watch, because a contended lock needs a watch for each turn."""


class WatchGrpcStream:
    """The watches of one dispatcher. The user of a reconnecting stream, which is open while there is a watch."""

    def __init__(self, context: StreamContext) -> None:
        self._stream = ReconnectingStream(WATCH_PATH, self, context._replace(open=self._open))
        self._context = context
        self._wait_for_ready = context.wait_for_ready
        self._renew_token = context.renew_token
        self._watches: dict[int, Subscription] = {}
        """The watches on the current stream, by id."""
        self._all: dict[Subscription, None] = {}
        """All watches, in the order of their start."""
        self._pending_creates: dict[int, None] = {}
        """The ids of watches whose creation has no response yet, in order."""
        self._last_id = 0
        self._current: StreamCall
        """The current stream."""
        self._unverified: dict[Subscription, Bookmark] = {}
        """Watches that a server may have continued in another history, with the last revision that they saw before."""
        self._progress_timer: TimerHandle | None = None
        self._linger_timer: TimerHandle | None = None
        self._own_request_pending = False
        """Whether the stream has requested progress itself and has no response yet."""
        self._program_request_pending = False
        """Whether the program has requested progress and has no response yet."""
        self._closed = False
        self.last_failure: RaftKVError | None = None
        """Why the stream was last interrupted; None once it works again."""

    # --- for watches

    def begin(self, subscription: Subscription) -> None:
        """Creates the watch, and again on each new stream."""
        if self._closed:
            raise ClientClosedError
        if not self._all:
            self._own_request_pending = False  # a server ignores that request on a stream without watches
        self._all[subscription] = None
        if self._stream.is_open:
            self._create(subscription)
        else:
            self._stream.keep_open()

    def end(self, subscription: Subscription) -> None:
        """Cancels the watch. Idempotent."""
        self._drop(subscription, None)

    def resume(self, subscription: Subscription) -> None:
        """Creates a lagging watch again, because its buffer has room."""
        if self._stream.is_open:
            self._create(subscription)

    def request_progress(self) -> None:
        """Requests progress for all watches, now or when the stream is open."""
        self._program_request_pending = True
        self._send_progress_request()

    def request_own_progress(self) -> None:
        """Advances the positions of all watches, without a notification to the program."""
        if not self._own_request_pending:
            self._own_request_pending = True
            self._send_progress_request()

    def is_live(self, subscription: Subscription) -> bool:
        """Whether a server has created the watch, and its history is not in doubt."""
        return subscription.state is SubscriptionState.LIVE and subscription not in self._unverified

    def close(self) -> None:
        """Ends all watches with ClientClosedError."""
        self._closed = True
        self._stop_progress_timer()
        self.failed(ClientClosedError())

    # --- StreamUser

    @property
    def wanted(self) -> bool:
        return bool(self._all)

    def opened(self) -> None:
        self._watches.clear()
        self._pending_creates.clear()
        self._last_id = 0
        for subscription in self._all:
            subscription.watch_id = 0
            if subscription.state is not SubscriptionState.LAGGING:
                subscription.state = SubscriptionState.WAITING
                self._create(subscription)
        self._own_request_pending = False
        self._request_progress_regularly()

    def received(self, message: bytes) -> None:
        response = rpc.WatchResponse.FromString(message)
        self.last_failure = None
        if response.created:
            self._on_create_response(response)
        elif response.watch_id == ALL_WATCHES:
            self._progressed(response.header)
        elif subscription := self._watches.get(response.watch_id):
            self._deliver(subscription, response, len(message))

    def interrupted(self, error: RaftKVError) -> None:
        self.last_failure = error
        if isinstance(error, ConnectError) and not self._wait_for_ready:
            self._end_where(error, lambda subscription: not subscription.established.is_set())
        elif isinstance(error, RequestError) and error.code == Code.RESOURCE_EXHAUSTED:
            self._end_where(error, lambda subscription: subscription.ends_on_refusal)

    def failed(self, error: RaftKVError) -> None:
        self._watches.clear()
        self._end_where(error, lambda _: True)

    # --- one watch

    def _create(self, subscription: Subscription) -> None:
        self._last_id += 1
        self._watches[self._last_id] = subscription
        self._pending_creates[self._last_id] = None
        request = rpc.WatchRequest(create_request=subscription.request(self._last_id))
        self._stream.send(request.SerializeToString())

    def _cancel(self, subscription: Subscription) -> None:
        """Cancels the watch at the server. Events that are already on the way are ignored."""
        if self._watches.pop(subscription.watch_id, None) is not None:
            request = rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=subscription.watch_id))
            self._stream.send(request.SerializeToString())
            subscription.watch_id = 0

    def _on_create_response(self, response: rpc.WatchResponse) -> None:
        watch_id = response.watch_id if response.watch_id in self._pending_creates else next(iter(self._pending_creates), 0)
        self._pending_creates.pop(watch_id, None)
        subscription = self._watches.get(watch_id)
        if subscription is None:
            return
        if response.canceled:
            self._cancelled(subscription, response)
        else:
            bookmark = subscription.bookmark
            subscription.created(response.header)
            if bookmark is not None and bookmark.difference(response.header):
                self._verify_history(subscription, bookmark)

    def _deliver(self, subscription: Subscription, response: rpc.WatchResponse, size: int) -> None:
        if response.canceled:
            self._cancelled(subscription, response)
        elif subscription.full or subscription in self._unverified:
            self._cancel(subscription)
            subscription.state = SubscriptionState.LAGGING
        elif response.events:
            subscription.take(response, size)
        else:
            subscription.notified(response.header)

    def _cancelled(self, subscription: Subscription, response: rpc.WatchResponse) -> None:
        """Handles a cancellation by the server."""
        compacted = response.compact_revision
        error = WatchCompactedError(compacted) if compacted else error_of_reason(response.cancel_reason)
        bookmark = subscription.bookmark
        if (
            compacted and bookmark is not None and response.header.cluster_id not in {0, bookmark.cluster_id}
        ):  # a restore compacts
            error = HistoryReplacedError(bookmark.difference(response.header))
        if self._renew_token(error):  # the next stream authenticates again
            self._stream.abandon()
            return
        self._watches.pop(subscription.watch_id, None)
        stream = self._current
        if isinstance(error, PermissionDeniedError) and isinstance(stream, AuthenticatedStream) and not self._is_raftkv():
            self._context.background.start(self._check_token(stream, subscription, error), "check of the token")
        else:
            self._drop(subscription, error)

    async def _check_token(self, stream: AuthenticatedStream, subscription: Subscription, denial: RaftKVError) -> None:
        """Older etcd also denies a watch if the token of its stream has expired. A read logs in again only in that case, so a
        true denial costs no login, and does not interrupt the other watches.
        """
        with suppress(RaftKVError):
            await subscription.newest()
        if stream is not self._current:
            return  # the new stream has created the watch again
        if stream.has_old_token:
            self._stream.abandon()
        else:
            self._drop(subscription, denial)

    def _is_raftkv(self) -> bool:
        return any(name == VERSION_HEADER for name, _ in self._current.headers)

    def _drop(self, subscription: Subscription, error: RaftKVError | None) -> None:
        """Ends a watch for good. Idempotent."""
        if subscription not in self._all:
            return
        del self._all[subscription]
        self._cancel(subscription)
        subscription.end(error)
        if not self._all:
            if self._linger_timer is not None:
                self._linger_timer.cancel()
            self._linger_timer = self._context.loop.call_later(LINGER_S, self._release_if_unused)

    def _release_if_unused(self) -> None:
        if not self._all:
            self._stream.release()

    # --- progress

    async def _open(self, path: str, metadata: Metadata, after: ServerAddress | None) -> tuple[StreamCall, ServerAddress]:
        self._current, endpoint = await self._context.open(path, metadata, after)
        return self._current, endpoint

    def _request_progress_regularly(self) -> None:
        """Requests progress now, and every few seconds while the stream is open."""
        self._stop_progress_timer()
        if self._stream.is_open:
            self.request_own_progress()
            self._progress_timer = self._context.loop.call_later(PROGRESS_INTERVAL_S, self._request_progress_regularly)

    def _stop_progress_timer(self) -> None:
        if self._progress_timer is not None:
            self._progress_timer.cancel()
            self._progress_timer = None

    def _send_progress_request(self) -> None:
        request = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())
        self._stream.send(request.SerializeToString())

    def _progressed(self, header: rpc.ResponseHeader) -> None:
        """Advances the positions. Notifies the program if it has requested that, and this is the response to its request."""
        for_program = self._program_request_pending and not self._own_request_pending
        certain = self._is_raftkv()
        for subscription in self._watches.values():
            if subscription.state is SubscriptionState.LIVE:
                subscription.progress(header, certain=certain, silent=not for_program)
            if certain and self.is_live(subscription):
                subscription.on_progress(subscription.revision)
        if for_program:
            self._program_request_pending = False
        elif self._program_request_pending:  # the response may be for both requests or for the first one
            self._send_progress_request()
        self._own_request_pending = False

    # --- replaced histories

    def _verify_history(self, subscription: Subscription, bookmark: Bookmark) -> None:
        """Holds back the events of the watch until a linearizable read has shown which history is right."""
        checking = bool(self._unverified)
        self._unverified[subscription] = bookmark
        if not checking:
            self._context.background.start(self._verify_histories(), "check of the history")

    async def _verify_histories(self) -> None:
        """Ends the watches whose history is not that of the cluster."""
        while self._unverified:
            unverified = dict(self._unverified)
            try:
                header = await next(iter(unverified)).newest()
            except RaftKVError as error:
                if error.retryable:
                    await sleep(MAX_BACKOFF_S)
                else:  # the watch gets the same error
                    del self._unverified[next(iter(unverified))]
                continue
            for subscription, bookmark in unverified.items():
                del self._unverified[subscription]
                if difference := bookmark.difference(header):
                    self._drop(subscription, HistoryReplacedError(difference))
                elif subscription.state is SubscriptionState.LAGGING:  # events have arrived in the meantime
                    subscription.state = SubscriptionState.WAITING
                    self.resume(subscription)

    def _end_where(self, error: RaftKVError, chosen: Callable[[Subscription], bool]) -> None:
        for subscription in [one for one in self._all if chosen(one)]:
            del self._all[subscription]
            subscription.end(error)


_GO_STATUS = re.compile(r"rpc error: code = \w+ desc = (.*)", re.DOTALL)


def error_of_reason(reason: str) -> RequestError:
    """Returns the error for the reason of a cancelled watch, which is a plain text or a status as Go prints it.

    "rpc error: code = PermissionDenied desc = etcdserver: permission denied" -> PermissionDeniedError
    """
    match = _GO_STATUS.fullmatch(reason)
    text = match[1] if match else reason
    error = BY_TEXT.get(text, RequestError)
    return error(text or "the server cancelled the watch without a reason")
