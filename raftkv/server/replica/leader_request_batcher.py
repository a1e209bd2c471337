"""Sends requests to the leader in batches: all that arrive within a time window become one RPC.

    request(item) ---end of the window---> one RPC with all items ---response---> each reply gets its own result or error

So only use it for requests that are safe to repeat (raftkv.server.replica.leader_client).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from raftkv.errors import RequestError, TooManyRequestsError, UnavailableError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.reply import Reply
from raftkv.server.threshold import Threshold

MAX_BATCH_BYTES: Threshold = 1024 * 1024
"""A batch ends with the item that reaches this size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchSettings[Item, Answer]:
    """The limits of a batch."""

    kind: PeerMethod
    pack: Callable[[Sequence[Item]], bytes]
    """Encodes the items of a batch."""
    unpack: Callable[[bytes], Sequence[Answer | RequestError]]
    """Decodes the results, in the order of the items."""
    schedule: Callable[[Callable[[], None]], object]
    """Calls its argument at the end of the window."""
    max_batch: int
    """The limit of items in one RPC."""
    max_waiting: int
    """The limit of items without a response."""
    size: Callable[[Item], int] | None = None
    """The bytes of an item; None: all are small."""
    deferred: Answer | None = None
    """The result of items that would have held back the others. They are sent again, in a batch of their own."""


class LeaderRequestBatcher[Item, Answer]:
    """Batches one kind of request."""

    def __init__(self, call_leader: Callable[[int, bytes], Reply[bytes]], batching: BatchSettings[Item, Answer]) -> None:
        """`call_leader`: see Replica.call_leader."""
        self._call_leader = call_leader
        self._batching = batching
        self._max_waiting = batching.max_waiting
        self._items: list[Item] = []
        """The items of this window."""
        self._replies: list[Reply[Answer]] = []
        """The replies to them."""
        self._waiting = 0

    def request(self, item: Item) -> Reply[Answer]:
        """Sends an item with the next batch. The reply gets the leader's result.

        Raises:
            TooManyRequestsError: too many items wait.
        """
        if self._waiting >= self._max_waiting:
            raise TooManyRequestsError
        self._waiting += 1
        reply: Reply[Answer] = Reply()
        if not self._items:
            self._batching.schedule(self._flush)
        self._items.append(item)
        self._replies.append(reply)
        return reply

    def _flush(self) -> None:
        items, replies = self._items, self._replies
        self._items, self._replies = [], []
        first = 0
        while first < len(items):
            end = self._end_of_batch(items, first)
            self._send_batch(items[first:end], replies[first:end])
            first = end

    def _end_of_batch(self, items: Sequence[Item], first: int) -> int:
        end, size = min(first + self._batching.max_batch, len(items)), self._batching.size
        if size is not None:
            total = 0
            for position in range(first, end):
                total += size(items[position])
                if total >= MAX_BATCH_BYTES:
                    return position + 1
        return end

    def _send_batch(self, items: Sequence[Item], replies: Sequence[Reply[Answer]]) -> None:
        response = self._call_leader(self._batching.kind, self._batching.pack(items))
        response.add_done_callback(lambda answer: self._on_response(items, replies, answer))

    def _on_response(self, items: Sequence[Item], replies: Sequence[Reply[Answer]], answer: Reply[bytes]) -> None:
        self._waiting -= len(replies)
        deferred: dict[Reply[Answer], Item] = {}
        for item, reply, each in zip(items, replies, self._results(answer, len(replies)), strict=True):
            if reply.done():
                continue
            if isinstance(each, BaseException):
                reply.set_exception(each)
            elif self._batching.deferred is not None and each == self._batching.deferred:
                deferred[reply] = item
            else:
                reply.set_result(each)
        if deferred:
            self._waiting += len(deferred)
            self._batching.schedule(lambda: self._send_batch(list(deferred.values()), list(deferred)))

    def _results(self, answer: Reply[bytes], count: int) -> Sequence[Answer | BaseException]:
        """The results of `count` items. An error, or a malformed response, is the result of all of them."""
        error = answer.exception()
        if error is None:
            try:
                answers = self._batching.unpack(answer.result())
            except RequestError, DecodeError:
                answers = ()
            if len(answers) == count:
                return answers
            error = UnavailableError("raftkv: malformed response from the leader")
        return [error] * count
