"""Linearizable reads without the log (Raft thesis, 6.4): every read waits for a round in which the leader confirms that it
still leads, and until this node has applied everything that was committed when the round began.

    waiting ---begin---> in a round ---read index known---> until it is applied ---> served

A round serves all reads that arrived before it began, and no others (etcd-io/raft#397). If its response is overdue, another round
begins under a new context, because a message may be lost. The link may also just be slow, so the first response to either counts.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from raftkv.errors import RequestError, RequestTimeoutError, StoppedError, TooManyRequestsError
from raftkv.server.reply import Reply
from raftkv.server.threshold import Threshold

RETRY_S = 0.5
"""A round without a response is overdue after this time (etcd: readIndexRetryTime)."""
MAX_ROUNDS: Threshold = 4
"""Rounds in progress at once on a local network, where more would only make the batches smaller."""


class ReadIndexWaiter(NamedTuple):
    """A read that waits until it may be served."""

    serve: Callable[[], None]
    """Reads the local state, and settles the reply."""
    reply: Reply[Any]
    """Done before the read is served if the client has cancelled it."""
    deadline: float


class ReadIndexWaiters:
    """All reads of this node that wait for their read index."""

    def __init__(self, node_id: int, first_round: int, *, limit: int, timeout_s: float) -> None:
        """`first_round` must be unique across restarts, because contexts are never reused."""
        self._node_id = node_id
        self._next = first_round
        self._limit = limit
        self._timeout_s = timeout_s
        self._waiting: list[ReadIndexWaiter] = []
        self._unconfirmed: deque[tuple[bytes, list[ReadIndexWaiter]]] = deque()
        """Reads with the context of their first round. Contexts sort in the order of their rounds."""
        self._rounds: dict[bytes, float] = {}
        """The time at which each round in progress began."""
        self._overdue: dict[bytes, float] = {}
        self._retry_due = False
        self.wanted_rounds = 0
        """Raises MAX_ROUNDS on a slow link."""
        self._until_applied: deque[tuple[int, float, list[ReadIndexWaiter]]] = deque()
        self._count = 0
        self.slow = 0
        """Rounds that were not confirmed within RETRY_S."""
        self.failed = 0
        """Reads that failed."""
        self.fresh_at = float("-inf")
        """The local state contains everything that was committed at this time."""

    def add(self, serve: Callable[[], None], reply: Reply[Any], now: float) -> None:
        """Adds a read that arrived at `now`. `serve` is called when it may read the local state; otherwise `reply` gets an
        error.

        Raises:
            TooManyRequestsError: too many reads wait.
        """
        if self._count >= self._limit:
            raise TooManyRequestsError
        self._count += 1
        self._waiting.append(ReadIndexWaiter(serve, reply, now + self._timeout_s))

    def __len__(self) -> int:
        """The number of waiting reads in all states."""
        return self._count

    def add_internal(self, reply: Reply[Any], now: float, index: int | None) -> None:
        """Adds a read of nothing, whatever the limit. `index`: its read index, which is not applied yet; None: it needs a round."""
        self._count += 1
        waiter = ReadIndexWaiter(lambda: reply.set_result(None), reply, now + self._timeout_s)
        if index is None:
            self._waiting.append(waiter)
        else:  # the time at which the read index was determined is unknown here
            self._until_applied.append((index, float("-inf"), [waiter]))

    @property
    def waiting(self) -> bool:
        """Whether a round should begin."""
        has_reads = bool(self._waiting) or (self._retry_due and bool(self._unconfirmed))
        return has_reads and len(self._rounds) < max(MAX_ROUNDS, self.wanted_rounds)

    def begin(self, now: float) -> bytes:
        """Starts a round for all waiting reads, and returns its context."""
        context = self._node_id.to_bytes(8, "big") + self._next.to_bytes(8, "big")
        self._next += 1
        self._rounds[context] = now
        self._retry_due = False
        if self._waiting:
            self._unconfirmed.append((context, self._waiting))
            self._waiting = []
        return context

    def give_up(self, context: bytes) -> None:
        """The round failed: its reads wait for the next one."""
        if self._rounds.pop(context, None) is not None:
            self._retry_due = True

    def confirmed(self, context: bytes, index: int, applied: int) -> None:
        """The read index of a round is known."""
        began = self._rounds.pop(context, None)
        if began is None:
            began = self._overdue.pop(context, None)
        if began is None:
            return
        waiters: list[ReadIndexWaiter] = []
        while self._unconfirmed and self._unconfirmed[0][0] <= context:
            waiters += self._unconfirmed.popleft()[1]
        if index <= applied:
            self._serve(began, waiters)
        else:
            self._until_applied.append((index, began, waiters))

    def confirmed_until(self, last: int) -> list[Reply[Any]]:
        """The reads that only wait until their read index is applied, if that is at most `last`."""
        return [waiter.reply for index, _, waiters in self._until_applied if index <= last for waiter in waiters]

    def applied(self, applied: int) -> None:
        """The state contains everything up to `applied`."""
        if not self._until_applied:
            return
        later: deque[tuple[int, float, list[ReadIndexWaiter]]] = deque()
        for index, began, waiters in self._until_applied:
            if index <= applied:
                self._serve(began, waiters)
            else:
                later.append((index, began, waiters))
        self._until_applied = later

    def expire(self, now: float) -> bool:
        """Retries overdue rounds, and fails reads that have timed out. Returns whether a round should begin."""
        for context, began in list(self._rounds.items()):
            if now - began >= RETRY_S:
                self.slow += 1
                self.give_up(context)
                self._overdue[context] = began
        self._overdue = {context: began for context, began in self._overdue.items() if now - began < self._timeout_s}
        for waiters in self._groups():
            waiters[:] = [waiter for waiter in waiters if not self._finished(waiter, now)]
        self._unconfirmed = deque([(context, waiters) for context, waiters in self._unconfirmed if waiters])
        return self.waiting

    def stop(self) -> None:
        """Fails all reads, because this node stops."""
        for waiters in self._groups():
            for waiter in waiters:
                self._fail(waiter, StoppedError())
        self._waiting, self._unconfirmed, self._until_applied = [], deque(), deque()

    def _groups(self) -> list[list[ReadIndexWaiter]]:
        return [*[w for _, w in self._unconfirmed], self._waiting, *[w for _, _, w in self._until_applied]]

    def _serve(self, began: float, waiters: list[ReadIndexWaiter]) -> None:
        self.fresh_at = max(self.fresh_at, began)
        self._count -= len(waiters)
        for waiter in waiters:
            if not waiter.reply.done():
                waiter.serve()

    def _finished(self, waiter: ReadIndexWaiter, now: float) -> bool:
        if waiter.reply.done():  # the client has cancelled it
            self._count -= 1
            return True
        if waiter.deadline > now:
            return False
        self._fail(waiter, RequestTimeoutError())
        return True

    def _fail(self, waiter: ReadIndexWaiter, error: RequestError) -> None:
        self._count -= 1
        if not waiter.reply.done():
            self.failed += 1
            waiter.reply.set_exception(error)
