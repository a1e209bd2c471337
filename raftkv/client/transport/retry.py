"""Decides whether a failed call may be retried (`retry_decision`), collects its failures (`FailedAttempts`), and numbers writes
(`RequestIds`). No I/O.

    failure                                        reads        writes
    no connection; stream refused or above GOAWAY  retry        retry: the server has not processed the request
    "no leader", "too many requests", a learner    retry        retry: rejected before anything was done
    "unhealthy cluster", a learner not in sync     final        final: the leader has rejected the membership change
    connection broke after the request was sent    retry        in doubt
    "request timed out", any other Unavailable     retry        in doubt
    deadline passed at the server                  retry        in doubt
    HTTP status 500, an incomplete response        final        final: the outcome is unknown
    the response is too large for the client       final        final: the write was applied
    any other status                               final        final, if no earlier attempt is in doubt

A write in doubt may have been applied. It is sent again, with the same request id, only to raftkv, which applies a request id
once. Other servers could apply it twice, so with them the call ends with OutcomeUnknownError.

If the retry of a write in doubt is rejected, the first copy may still be in the log and be applied later. Only a response, a
rejection that raftkv records like one (RECORDED_REJECTIONS), or the proof that the request was invalid from the start, ends the doubt.
"""

import asyncio
from collections import deque
from enum import Enum
from random import Random

from raftkv.client.transport.channel import UnaryCall
from raftkv.client.transport.credentials import OutdatedPasswordError
from raftkv.client.transport.exchange import LIMIT_ADVICE, NO_VERDICT
from raftkv.client.transport.method import Repeat
from raftkv.errors import (
    AnswerNotKeptError,
    Code,
    ConfigError,
    ConnectError,
    ConnectionBrokenError,
    DeadlineExceededError,
    InvalidArgumentError,
    JobNotFoundError,
    KeyNotFoundError,
    LearnerError,
    LearnerNotReadyError,
    LeaseExistsError,
    LeaseNotFoundError,
    NodeReplacedError,
    NoLeaderError,
    NotLeaderError,
    OutcomeUnknownError,
    RaftKVError,
    RequestError,
    RoundOverError,
    TooManyRequestsError,
    UnhealthyClusterError,
    WriteTimeoutError,
)

FIRST_BACKOFF_S = 0.05
MAX_BACKOFF_S = 1.0
MAX_OVERLOAD_BACKOFF_S = 4.0
"""After "too many requests". With thousands of clients, one retry of each in a second may be all that a node can reject."""

REJECTED_UNPROCESSED = (NoLeaderError, NotLeaderError, LearnerError, TooManyRequestsError, OutdatedPasswordError)
"""Errors that a server sends before it has done anything."""
REJECTED_FOR_ROLE = (LearnerError, NotLeaderError)
"""A member sends these for as long as it has its role, which may be for ever."""
ROLE_ATTEMPTS = 10
"""Ends such a call if it has neither a deadline nor another member. They take seconds, in which a member learns of its promotion."""
REJECTED_MEMBER_CHANGES = (UnhealthyClusterError, LearnerNotReadyError)
"""The leader has rejected a membership change for now. This request has ended; a later one may succeed."""
RECORDED_REJECTIONS = (LeaseExistsError, LeaseNotFoundError, JobNotFoundError, NodeReplacedError, RoundOverError)
"""A write gets these only when its entry is applied. They are recorded under its request id, so every copy has the same outcome."""


class RetryDecision(Enum):
    """The decision after a failed attempt."""

    RETRY = "retry"
    IN_DOUBT = "in doubt"
    """The write may have been applied. Retry it only if the server recognizes its request id."""
    FINAL = "final"


def retry_decision(failure: RaftKVError, repeat: Repeat) -> RetryDecision:
    """Returns the decision of the table at the top of the module."""
    if isinstance(failure, REJECTED_UNPROCESSED) or (isinstance(failure, ConnectionBrokenError) and not failure.sent):
        return RetryDecision.RETRY
    if isinstance(failure, REJECTED_MEMBER_CHANGES):
        return RetryDecision.FINAL
    if failure.retryable or isinstance(failure, DeadlineExceededError):
        return RetryDecision.RETRY if repeat is Repeat.ALWAYS else RetryDecision.IN_DOUBT
    return RetryDecision.FINAL


def backoff(failures: int, rng: Random, limit_s: float = MAX_BACKOFF_S) -> float:
    """Seconds to wait after a number of failures: random, up to a bound that doubles ("full jitter"), so that clients do not
    retry in step.
    """
    return rng.uniform(0.0, min(limit_s, FIRST_BACKOFF_S * 2.0 ** min(failures, 10)))


class FailedAttempts:
    """The failed attempts of one call, and the error that results from them."""

    __slots__ = ("_doubt", "_last", "_repeat", "_timeout", "_unreachable", "count")

    def __init__(self, repeat: Repeat, timeout: float) -> None:
        self.count = 0
        self._repeat = repeat
        self._timeout = timeout
        self._doubt: RaftKVError | None = None
        """The last failure that left the outcome of a write unknown."""
        self._last: RaftKVError | None = None
        self._unreachable: dict[str, str] = {}

    def add(self, failure: RaftKVError, *, in_doubt: bool) -> None:
        """Adds a failed attempt. `in_doubt`: the write may have been applied."""
        self.count += 1
        self._last = failure
        if in_doubt:
            self._doubt = failure
        if isinstance(failure, ConnectionBrokenError) and not failure.sent:
            self._unreachable[failure.endpoint] = failure.reason
        else:
            self._unreachable.clear()

    def unreachable(self, endpoints: int) -> RaftKVError | None:
        """Returns the error to raise if all endpoints, `endpoints` in number, were unreachable since the last response; otherwise
        None.

        If a write is in doubt, unreachable endpoints do not end the doubt.
        """
        if len(self._unreachable) < endpoints:
            return None
        return ConnectError(self._unreachable) if self._doubt is None else self.outcome_unknown()

    def outcome_unknown(self) -> OutcomeUnknownError:
        """The error for a write that is in doubt and cannot be retried."""
        assert self._doubt is not None
        code = self._doubt.code if isinstance(self._doubt, RequestError) else Code.UNAVAILABLE
        kind = WriteTimeoutError if isinstance(self._doubt, DeadlineExceededError) else OutcomeUnknownError
        return kind(f"{OutcomeUnknownError.text}: {self._doubt}", code=code)

    def rejected(self, failure: RaftKVError) -> RaftKVError:
        """The error for a call whose last attempt has failed for good."""
        if self._repeat is not Repeat.ALWAYS and isinstance(failure, RequestError):
            if NO_VERDICT.match(str(failure)):
                return OutcomeUnknownError(f"{OutcomeUnknownError.text}: {failure}", code=failure.code)
            if str(failure).endswith(LIMIT_ADVICE):
                return AnswerNotKeptError(
                    f"raftkv: request was applied, but its response is too large: {failure}", code=failure.code
                )
        if self._doubt is None or _ends_doubt(failure):
            return failure
        return OutcomeUnknownError(f"{OutcomeUnknownError.text}: {self._doubt}; when repeated: {failure}")

    def timed_out(self, attempt: UnaryCall | None, endpoint: str, *, queued: bool = False) -> RaftKVError:
        """The error at the deadline, during an attempt at `endpoint`, or before any attempt (None).

        `queued`: the write waited for earlier ones of the same client.
        """
        sent = attempt is not None and attempt.sent
        if attempt is not None and not attempt.connected and self._doubt is None:
            self._unreachable.setdefault(endpoint, f"no connection within {self._timeout:g} s")
        if self._unreachable and not sent and self._doubt is None:
            return ConnectError(self._unreachable)
        unsent = "not sent" if self._doubt is None else "not sent again"
        waited = f"no response from {endpoint}" if sent else unsent
        text = f"{DeadlineExceededError.text}: {waited} within {self._timeout:g} s"
        if queued:
            text += f", because this client sends {WINDOW} writes at a time: begin fewer at once, or raise the timeout"
        if self._last is not None:
            text += f", after {self.count} failed attempts, the last: {self._last}"
        if self._repeat is not Repeat.ALWAYS and (sent or self._doubt is not None):
            return WriteTimeoutError(f"{text}; the write may have been applied")
        return DeadlineExceededError(text)


def _ends_doubt(failure: RaftKVError) -> bool:
    """Whether a rejection shows what happened to an earlier copy: the request is always invalid, or its entry was applied."""
    if isinstance(failure, RECORDED_REJECTIONS):
        return True
    return isinstance(failure, InvalidArgumentError | AnswerNotKeptError) and not isinstance(failure, KeyNotFoundError)


# --- request ids

WINDOW = 128
CLIENT_ID_BYTES = 16


class RequestIds:
    """Numbers the writes of one client in one process, so that raftkv applies a retried one only once.

        sequence:   1 2 3 | 4 5 6 ... 131 | 132
                  finished|  pending      | waits until 4 is finished

    A raftkv cluster keeps the last responses of each client. Pending sequences stay within a window of that size, so the cluster
    still knows even a slow write when it is retried. `client_id` must be unique for all time, so it is random.
    """

    def __init__(self, client_id: bytes, *, window: int = WINDOW) -> None:
        if len(client_id) != CLIENT_ID_BYTES:
            raise ConfigError(f"a client id has {CLIENT_ID_BYTES} bytes, not {len(client_id)}")
        self._client = client_id.hex()
        self._window = window
        self._next = 1
        self._unfinished: dict[int, None] = {}  # in ascending order
        self._waiters: deque[asyncio.Future[None]] = deque()

    async def take(self) -> int:
        """Returns the sequence of a new write, and waits until it fits into the window. Call `finish` at the end."""
        while self._free() <= 0:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            try:
                await waiter
            except asyncio.CancelledError:
                self._wake()  # passes the slot on, because this caller was woken for it
                raise
        sequence = self._next
        self._next += 1
        self._unfinished[sequence] = None
        return sequence

    def finish(self, sequence: int) -> None:
        """Called when the write will not be sent again."""
        del self._unfinished[sequence]
        if self._waiters:
            self._wake()

    def text(self, sequence: int) -> bytes:
        """The value of the metadata `raftkv-request-id`."""
        return f"{self._client}-{sequence}".encode()

    def acknowledged(self) -> int:
        """The sequence up to which all writes are finished, so that the cluster may drop their responses."""
        return next(iter(self._unfinished), self._next) - 1

    def _free(self) -> int:
        """The number of sequences that still fit into the window."""
        return self.acknowledged() + 1 + self._window - self._next

    def _wake(self) -> None:
        free = self._free()
        while free > 0 and self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                free -= 1
