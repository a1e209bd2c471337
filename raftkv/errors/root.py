"""gRPC's status codes, the base classes, and the errors that no server sends: configuration, storage, connections, Raft."""

import copyreg
from collections.abc import Mapping
from enum import IntEnum
from types import FunctionType
from typing import Any, ClassVar


class Code(IntEnum):
    """The gRPC status codes (grpc.github.io, statuscodes)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class RaftKVError(Exception):
    """Base class of all errors that raftkv raises on purpose. `retryable`: the same request may succeed later."""

    retryable: ClassVar[bool] = False

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Skips a constructor that takes fields, because pickle would pass it the text. Earlier releases can load the result."""
        if not isinstance(type(self).__init__, FunctionType):
            return super().__reduce__()
        return copyreg.__newobj__, (type(self),), {**vars(self), "args": self.args}  # type: ignore[attr-defined] # PEP 307


# --- responses of a server

_UNDECIDED = frozenset({Code.CANCELLED, Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.INTERNAL, Code.UNAVAILABLE})


class RequestError(RaftKVError):
    """A gRPC status other than OK. The server sends `code` and the text of the error to the client."""

    code: Code = Code.UNKNOWN
    text: ClassVar[str] = ""

    def __init__(self, text: str | None = None, *, code: Code | None = None) -> None:
        """`text` and `code` default to those of the class. A client passes both for a status that has no class."""
        super().__init__(text if text is not None else self.text)
        if code is not None:
            self.code = code

    @property
    def executed(self) -> bool | None:
        """For a write. False: it has changed nothing. True: only its response is missing. None: it may have been executed, or still be."""
        return None if self.code in _UNDECIDED else False

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The gRPC metadata that a server sends with the status. It has facts that the text lacks, because clients compare texts."""
        return ()


class InvalidArgumentError(RequestError):
    """The request is invalid in any state of the cluster."""

    code = Code.INVALID_ARGUMENT


class UnavailableError(RequestError):
    """The request may succeed shortly after, on this node or another."""

    code = Code.UNAVAILABLE
    retryable = True


class NotAllowedError(RequestError):
    """The user may not make this request. Nothing was done; it may succeed as another user, or with a fresh token."""


# --- configuration and storage


class ConfigError(RaftKVError):
    """A flag, variable, file or argument has an invalid value. The command line prints the error in one line and exits with 2."""


class ArgumentError(ConfigError, ValueError, TypeError):
    """An argument of the Python client has a wrong type or is out of range; nothing was sent.

    It is also a ValueError and a TypeError, so programs that expect Python's own errors catch it.
    """


class UnequalBatchesError(ConfigError):
    """With `keep_batch_size=True`, the workers of this world cannot share the batches. The job is limited to the sizes that can."""


class RemovedMemberError(RaftKVError):
    """This node was removed from its cluster, so it exits."""

    def __init__(self, member_id: int) -> None:
        super().__init__(
            f"member {member_id:x} was permanently removed from the cluster; to take part again, "
            "this node needs an empty data directory and `raftkv member add`"
        )
        self.member_id = member_id


class StorageError(RaftKVError):
    """The disk failed or its data is corrupt. The node stops, because it can no longer guarantee durability."""


class DataDirLockedError(StorageError):
    """Another process has opened the data directory."""

    def __init__(self, path: str) -> None:
        super().__init__(f"data directory {path} is in use by another process")
        self.path = path


class SnapshotFileError(RaftKVError):
    """A file is not a snapshot, or is incomplete."""


# --- connections


class PeerError(RaftKVError):
    """A connection between nodes failed or was rejected."""

    retryable = True


class ConnectError(RaftKVError):
    """No endpoint could be reached, so nothing was sent. `reasons`: the reason for each endpoint."""

    retryable = True

    def __init__(self, reasons: Mapping[str, str]) -> None:
        super().__init__("no endpoint is reachable: " + "; ".join(f"{endpoint}: {why}" for endpoint, why in reasons.items()))
        self.reasons = dict(reasons)


class ConnectionBrokenError(RaftKVError):
    """A connection could not be opened, or broke during a call. `sent`: whether the server may have received the whole request."""

    retryable = True

    def __init__(self, endpoint: str, reason: str, *, sent: bool) -> None:
        super().__init__(f"{endpoint}: {reason}")
        self.endpoint = endpoint
        self.reason = reason
        self.sent = sent


class ClientClosedError(RaftKVError):
    """The client was closed before or during the call."""

    def __init__(self) -> None:
        super().__init__("the client is closed")


class InheritedError(ClientClosedError):
    """A forked child has used an object that works only in the process that opened it."""

    def __init__(self, what: str = "this object") -> None:
        RaftKVError.__init__(self, f"{what} belongs to the process that forked this one: open another one in this process")
        self.what = what


class WaitCancelledError(RaftKVError):
    """`cancel()` has ended the wait for a lock, a leadership or the like."""

    def __init__(self, name: str) -> None:
        super().__init__(f"the wait for {name} was cancelled")
        self.name = name


# --- Raft: the replica retries or translates these


class RaftError(RaftKVError):
    """The Raft core (`raftkv.server.raft`) cannot do what the replica requested in its current state."""


class ProposalDroppedError(RaftError):
    """The proposals were not appended and will not be."""

    retryable = True


class ReadDroppedError(RaftError):
    """There is no read index now: no leader is known, or too many reads are pending."""

    retryable = True


class TransferDroppedError(RaftError):
    """Leadership cannot be transferred: this node is not the leader, or the target is not a voter."""


class CompactedLogError(RaftError):
    """The log entry was compacted; a snapshot contains its effect."""

    def __init__(self, index: int) -> None:
        super().__init__(f"entry {index} is compacted")
        self.index = index


class UnavailableLogError(RaftError):
    """The log ends before this entry."""

    def __init__(self, index: int) -> None:
        super().__init__(f"entry {index} is not in the log yet")
        self.index = index


# The errors of server processes that a program starts are no RaftKVError: code that retries after one must not hide them.


class ProcessEndedError(Exception):
    """A server process has exited unexpectedly. The message has the end of its log."""


class NotReadyError(Exception):
    """A cluster of raftkv.testing did not reach a state in time. The message contains the ends of the logs."""


class PortsExhaustedError(Exception):
    """All ports that raftkv.testing may use are in use."""
