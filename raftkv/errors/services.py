"""The errors that only raftkv has: of calls with request ids, of quotas and training jobs, and of recipes. Also maps a status to
its class.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import ClassVar, Self

from raftkv.errors import etcd
from raftkv.errors.etcd import DeadlineExceededError
from raftkv.errors.root import Code, InvalidArgumentError, RaftKVError, RequestError, UnavailableError

_REVISION, _SUCCEEDED = "raftkv-revision", "raftkv-succeeded"

# --- calls


class MalformedRequestError(RequestError):
    """The request cannot be parsed as its message type."""

    code = Code.INTERNAL
    text = "raftkv: malformed request message"


class MessageTooLargeError(RequestError):
    """A message is larger than the transport accepts; the text has both sizes."""

    code = Code.RESOURCE_EXHAUSTED


class InvalidRequestIdError(InvalidArgumentError):
    """The metadata raftkv-request-id is not a client id and a sequence number."""

    text = "raftkv: invalid request id"


class InvalidStalenessError(InvalidArgumentError):
    """The metadata raftkv-max-staleness-ms is not a number of milliseconds."""

    text = "raftkv: invalid max staleness"


class RequestIdExpiredError(RequestError):
    """The cluster no longer knows whether this old request was applied, so it does not apply the retry."""

    code = Code.FAILED_PRECONDITION
    text = "raftkv: request id expired, its outcome is no longer known"

    @property
    def executed(self) -> bool | None:
        """None, unlike other errors with this code."""
        return None


class AnswerNotKeptError(RequestError):
    """The write was executed, but its response is too large to be kept for a retry, or to be received. A transaction may have run
    its failure branch: check `succeeded`.
    """

    code = Code.FAILED_PRECONDITION
    text = "raftkv: request was already applied, its answer was too large to be kept"
    _revision = 0
    _succeeded = True

    def with_outcome(self, revision: int, *, succeeded: bool) -> Self:
        """Sets `revision` and `succeeded`, and returns this error."""
        self._revision, self._succeeded = revision, succeeded
        return self

    @property
    def executed(self) -> bool | None:
        """True, unlike other errors with this code."""
        return True

    @property
    def revision(self) -> int:
        """The revision in the header of the response. Raises OutcomeUnknownError if the server has not reported it."""
        self._check_outcome()
        return self._revision

    @property
    def succeeded(self) -> bool:
        """False if the request was a transaction that ran its failure branch. Raises as `revision` does."""
        self._check_outcome()
        return self._succeeded

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The outcome; empty if it is unknown."""
        outcome = (_REVISION, str(self._revision)), (_SUCCEEDED, str(self._succeeded).lower())
        return outcome if self._revision else ()

    def _check_outcome(self) -> None:
        if not self._revision:
            raise OutcomeUnknownError(f"{OutcomeUnknownError.text}, so read its keys: {self}")


class WriteTooCostlyError(RequestError):
    """With the data that is stored now, the write would occupy every member for too long. It was not proposed."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: a write may rewrite at most 64 MiB of stored values, and search at most 5,000,000 keys or 10 GB: split it"


class ResponseTooLargeError(RequestError):
    """The response would be larger than a limit of the member. The request has changed nothing."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: response is too large, nothing was changed: read fewer keys at a time, or raise --max-response-bytes"


class RangeTooLargeError(ResponseTooLargeError):
    """The keys and values of a read would be larger than the member's --max-range-bytes."""

    text = "raftkv: range is too large for one response: read it in pages, each with a limit, or raise --max-range-bytes"


class AppliedResponseTooLargeError(AnswerNotKeptError):
    """The write was applied, but its response would be larger than --max-response-bytes. Do not send it again: read the keys at
    `revision`, or their previous values at the revision before.
    """

    text = ""
    START: ClassVar[str] = "raftkv: request was applied, but its response is larger than --max-response-bytes: "

    @classmethod
    def at(cls, revision: int, succeeded: bool | None) -> AppliedResponseTooLargeError:  # noqa: FBT001 (a value, no option)
        """The error for a write that has made this revision."""
        branch = "" if succeeded is None else f", succeeded {str(succeeded).lower()}"
        return cls(f"{cls.START}revision {revision}{branch}").with_outcome(revision, succeeded=succeeded is not False)

    @property
    def revision(self) -> int:
        """The revision of the write."""
        return int(str(self).removeprefix(f"{self.START}revision ").partition(",")[0])

    @property
    def succeeded(self) -> bool:
        """False if the request was a transaction that ran its failure branch."""
        return not str(self).endswith("succeeded false")


class CallCancelledError(RequestError):
    """The call ended before its response, and its client did not cancel it."""

    code = Code.CANCELLED
    text = "raftkv: call cancelled"


class UnimplementedError(RequestError):
    """The server does not have this method or option."""

    code = Code.UNIMPLEMENTED


class TooStaleError(UnavailableError):
    """This node's data is older than raftkv-max-staleness-ms allows."""

    text = "raftkv: local state is staler than requested"


class NoStateError(UnavailableError):
    """A new member has not received its first snapshot."""

    text = "raftkv: this member is new and has not received the cluster's state yet"


class PeerUnreachableError(UnavailableError):
    """The request needs another node, which cannot be reached now."""

    text = "raftkv: the node that has the answer cannot be reached"


class OutcomeUnknownError(RequestError):
    """A write was sent and got no response that shows its outcome: it may have been applied, or still be."""

    text = "raftkv: the outcome of the write is unknown"

    @property
    def executed(self) -> bool | None:
        """None, with any code."""
        return None


class WriteTimeoutError(OutcomeUnknownError, DeadlineExceededError):
    """The timeout passed after the write was sent: it may have been applied, or still be."""

    code = Code.DEADLINE_EXCEEDED


# --- quotas of tenants (docs/operations/quotas.md)


class QuotaExceededError(RequestError):
    """The request would exceed the quota of a prefix: `used` of `limit` are used, and the request needs `more`."""

    code = Code.RESOURCE_EXHAUSTED
    START: ClassVar[str] = "raftkv: quota of prefix "

    def __init__(
        self,
        prefix: bytes | str,
        role: str = "",
        *,
        what: str = "",
        limit: int = 0,
        used: int = 0,
        more: int = 0,
        code: Code | None = None,
    ) -> None:
        """A client has only the text of the status, and passes it as a str in place of the prefix."""
        if isinstance(prefix, str):
            super().__init__(prefix, code=code)
            return
        name = prefix.decode(errors="backslashreplace")
        bound = f", for role {role}," if role else ""
        super().__init__(
            f'{self.START}"{name}"{bound} exceeded: {used} of {limit} {what} are used, and the request needs {more} more',
            code=code,
        )
        self.prefix, self.role, self.what = prefix, role, what
        self.limit, self.used, self.more = limit, used, more


class QuotaNotFoundError(RequestError):
    """No quota has this prefix and role."""

    code = Code.NOT_FOUND
    text = "raftkv: quota not found"


class TooManyQuotasError(RequestError):
    """The cluster has the maximum number of quotas."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: too many quotas"


# --- training jobs


class JobNotFoundError(RequestError):
    """No node has joined the job yet, or the job was removed."""

    code = Code.NOT_FOUND
    text = "raftkv: job not found"


class JobInUseError(RequestError):
    """A job can be removed only when it is closed or has no nodes."""

    code = Code.FAILED_PRECONDITION
    text = "raftkv: nodes take part in the job: close it first"


class TooManyJobsError(RequestError):
    """The cluster has the maximum number of jobs; remove closed ones."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: too many jobs"


class TooManyBarriersError(RequestError):
    """The nodes of a round wait at too many barriers at the same time."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: too many barriers"


class TooManyCheckpointsError(RequestError):
    """The nodes of a round write too many checkpoints at the same time."""

    code = Code.RESOURCE_EXHAUSTED
    text = "raftkv: too many checkpoints are being written"


class RoundOverError(RequestError):
    """The request belongs to a round that has ended, or the node is not part of that round."""

    code = Code.FAILED_PRECONDITION
    text = "raftkv: the round is over, or the node is not in its world"


class NodeReplacedError(RequestError):
    """Another process has joined the job with this node's name and has replaced this process."""

    code = Code.FAILED_PRECONDITION
    text = "raftkv: another process has joined the job under this node's name: give each node a name of its own"


class JobClosedError(RaftKVError):
    """The job is closed and forms no more rounds."""

    def __init__(self, job: str, outcome: str, reason: str) -> None:
        super().__init__(f"job {job} is closed ({outcome.lower()})" + (f": {reason}" if reason else ""))
        self.job = job
        self.outcome = outcome
        """SUCCEEDED, FAILED or CANCELED."""
        self.reason = reason


class NodeExcludedError(RaftKVError):
    """The node was excluded from the job."""

    def __init__(self, job: str, node: str) -> None:
        super().__init__(f"node {node} is excluded from job {job}")
        self.job = job
        self.node = node


class PreemptedError(RaftKVError):
    """The node has stopped as planned, before its program had finished. Start it again to go on from the last checkpoint."""

    def __init__(self, job: str, reason: str, *, paused: bool) -> None:
        then = "is paused, and the same command resumes it" if paused else "goes on without this node"
        super().__init__(f"job {job} {then} ({reason})")
        self.job = job
        self.reason = reason
        self.paused = paused
        """Whether the whole job has stopped."""


class NodeUnfitError(RaftKVError):
    """The node failed its preflight checks and has not joined the job."""

    def __init__(self, job: str, node: str, failures: list[str]) -> None:
        verdict = f"is not fit for job {job}" if job else "is not fit for training"
        super().__init__(f"{node} {verdict}: {'; '.join(failures)}")
        self.job = job
        self.node = node
        self.failures = failures
        """One sentence for each failed check."""


class RendezvousTimeoutError(RaftKVError):
    """No round was formed within the timeout."""

    retryable = True

    def __init__(self, job: str, seconds: float) -> None:
        super().__init__(f"no round of job {job} was formed within {seconds:g} s")
        self.job = job


class BarrierFailedError(RaftKVError):
    """A barrier was canceled, or not all nodes reached it in time."""

    def __init__(self, name: str, missing: list[str], reason: str, *, ranks: Sequence[int] = ()) -> None:
        nodes = [f"{node} (rank {rank})" for node, rank in zip(missing, ranks, strict=False)] or missing
        more = f" and {len(nodes) - 10} more" if len(nodes) > 10 else ""
        super().__init__(f"barrier {name} failed: {reason or 'canceled'}; missing: {', '.join(nodes[:10])}{more}")
        self.name = name
        self.missing = missing
        """The names of the nodes that did not reach the barrier."""
        self.missing_ranks = list(ranks)
        """Their ranks, in the same order."""
        self.reason = reason


class RevisionMismatchError(RaftKVError):
    """Another client has changed the value since the revision that the caller expects."""

    def __init__(self, name: str, expected: int, actual: int) -> None:
        super().__init__(f"{name} is at revision {actual}, not {expected}")
        self.name = name
        self.expected = expected
        self.actual = actual
        """0: the value does not exist."""


# --- leases, locks and other recipes, as the client raises them


class LeaseLostError(RaftKVError):
    """A lease has expired or was revoked, or may have expired as far as the client knows. It no longer protects anything."""

    def __init__(self, lease_id: int, reason: str) -> None:
        super().__init__(f"lease {lease_id:x} is lost: {reason}")
        self.lease_id = lease_id
        self.reason = reason


class RecipeError(RaftKVError):
    """Base class of the recipes' own errors."""


class LostError(RecipeError):
    """A lock, leadership or the like was lost: its lease expired, or its key was deleted. Another client may hold it now."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"{name} is lost: {reason}")
        self.name = name
        self.reason = reason


class HeldAlreadyError(RecipeError):
    """The task or thread already holds the lock that it tries to acquire, so it would wait forever."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"this task or thread already holds {name}, and would wait for itself; "
            "if a pool runs `acquire` for several callers, use asyncio.to_thread, one object for each caller, and held.release()"
        )
        self.name = name


class NotHolderError(RecipeError):
    """`release()` of a lock object was called by a task or thread that does not hold it. The lock stays held."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"{name} stays held, because another task or thread has acquired it: keep the result of acquire(), and call held.release()"
        )
        self.name = name


class NameConflictError(RecipeError):
    """A lock or election and a read-write lock use one name. They would not exclude each other, so the later one is rejected."""

    def __init__(self, name: str, kind: str, other_kind: str) -> None:
        super().__init__(
            f"{name} is in use as {other_kind}, which {kind} does not exclude: use one kind for this name in all programs"
        )
        self.name = name


class CompareFailedError(RecipeError):
    """A comparison that the program has passed to a queue's `put` or a job's `done` is false, so nothing was written."""

    def __init__(self, name: str, effect: str) -> None:
        super().__init__(f"{name}: a comparison is false, so {effect}")
        self.name = name


class DuplicateItemError(RecipeError):
    """The queue has an item or a dead letter with each of the `ids`, so nothing was written."""

    def __init__(self, name: str, ids: list[str]) -> None:
        super().__init__(
            f"{name} already has an item or dead letter with the id {', '.join(map(repr, ids))}; nothing was added"
        )
        self.name = name
        self.ids = ids


class LimitConflictError(RecipeError):
    """A semaphore has no stored limit, and a holder or waiting client has passed another one than this client."""

    def __init__(self, name: str, limit: int, other_limit: int) -> None:
        super().__init__(
            f"{name} is in use with the limit {other_limit}, but this client has passed {limit}. "
            f"Pass {other_limit}, or wait until those clients have ended. "
            f"To change the limit for all clients, run `raftkv lock {shlex.quote(name)} --set-limit {limit}`"
        )
        self.name = name
        self.limit = limit
        self.other_limit = other_limit


class LimitTooLowError(RecipeError):
    """A client requests more slots than the semaphore has, or the limit was lowered while it waited."""

    def __init__(self, name: str, count: int, limit: int) -> None:
        super().__init__(f"{name} has the limit {limit}, so it cannot give {count} slots at once")
        self.name = name
        self.count = count
        self.limit = limit


class NotAcquiredError(RecipeError):
    """Another client holds the lock, and the caller does not wait (`blocking=False`)."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is held by another client")
        self.name = name


# --- from a status to its class


def _with_text() -> Iterator[type[RequestError]]:
    """Yields the classes that define a text. The others need facts that a status does not have."""
    for kind in [*vars(etcd).values(), *globals().values()]:
        if isinstance(kind, type) and issubclass(kind, RequestError) and kind.__dict__.get("text"):
            yield kind


BY_TEXT: Mapping[str, type[RequestError]] = {kind.text: kind for kind in list(_with_text())}
"""Each error has a text of its own, by which clients recognize it, as etcd's client/v3 does."""

BY_CODE: Mapping[Code, type[RequestError]] = {
    Code.INVALID_ARGUMENT: InvalidArgumentError,
    Code.DEADLINE_EXCEEDED: DeadlineExceededError,
    Code.UNIMPLEMENTED: UnimplementedError,
    Code.UNAVAILABLE: UnavailableError,
}
"""The class for a status whose text is unknown."""

_CODES: Mapping[int, Code] = {int(code): code for code in Code}


def error_of_status(code: int, text: str, metadata: Sequence[tuple[bytes, bytes]] = ()) -> RequestError:
    """The error for a gRPC status other than OK that another process sent."""
    known = _CODES.get(code, Code.UNKNOWN)
    if text.startswith(QuotaExceededError.START):
        return QuotaExceededError(text, code=known)
    if text.startswith(AppliedResponseTooLargeError.START):
        return AppliedResponseTooLargeError(text, code=known)
    if text == AnswerNotKeptError.text:
        fields = dict(metadata)
        revision, succeeded = fields.get(_REVISION.encode(), b""), fields.get(_SUCCEEDED.encode())
        if revision.isdigit() and succeeded:
            return AnswerNotKeptError(code=known).with_outcome(int(revision), succeeded=succeeded == b"true")
    if text == etcd.NoLeaderError.text:
        no_leader = etcd.NoLeaderError(code=known)
        with suppress(KeyError, ValueError):
            no_leader.election_timeouts = int(dict(metadata)[etcd.LEADERLESS_HEADER.encode()])
        return no_leader
    error = BY_TEXT.get(text) or BY_CODE.get(known, RequestError)
    return error(text or f"the server returned {known.name} without a text", code=known)
