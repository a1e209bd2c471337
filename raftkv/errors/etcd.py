"""The errors of etcd's API, with etcd's codes and texts (etcd api/v3rpc/rpctypes/error.go): clients match on the text."""

from raftkv.errors.root import Code, InvalidArgumentError, NotAllowedError, RequestError, UnavailableError

LEADERLESS_HEADER = "raftkv-leaderless-timeouts"

# --- keys and transactions


class EmptyKeyError(InvalidArgumentError):
    """The request needs a key and has none."""

    text = "etcdserver: key is not provided"


class KeyNotFoundError(InvalidArgumentError):
    """ignore_value or ignore_lease for a key that does not exist, or an empty operation in a transaction."""

    text = "etcdserver: key not found"


class ValueProvidedError(InvalidArgumentError):
    """ignore_value together with a value."""

    text = "etcdserver: value is provided"


class LeaseProvidedError(InvalidArgumentError):
    """ignore_lease together with a lease."""

    text = "etcdserver: lease is provided"


class TooManyOperationsError(InvalidArgumentError):
    """A transaction has more operations than --max-txn-ops allows."""

    text = "etcdserver: too many operations in txn request"


class DuplicateKeyError(InvalidArgumentError):
    """Two operations of one transaction would change the same key."""

    text = "etcdserver: duplicate key given in txn request"


class InvalidSortOptionError(InvalidArgumentError):
    """The sort order or sort target does not exist."""

    text = "etcdserver: invalid sort option"


class RequestTooLargeError(InvalidArgumentError):
    """The request is larger than --max-request-bytes."""

    text = "etcdserver: request is too large"


class CompactedError(RequestError):
    """The requested revision has been compacted."""

    code = Code.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision has been compacted"


class WatchCompactedError(CompactedError):
    """Changes that the watch still needs have been compacted: read the keys again, and watch from the revision of that read.

    `compact_revision`: the oldest revision from which a watch can start.
    """

    def __init__(self, compact_revision: int) -> None:
        super().__init__()
        self.compact_revision = compact_revision


class HistoryReplacedError(WatchCompactedError):
    """The cluster has another history than the one that the watch has followed, for example after a restore from a backup.

    Changes may be missing. Read the keys again, and watch from the revision of that read, as after a compaction.
    """

    def __init__(self, difference: str) -> None:
        super().__init__(compact_revision=1)
        self.args = (f"the history of the cluster was replaced: {difference}; read the state again and watch from there",)


class FutureRevisionError(RequestError):
    """The requested revision does not exist yet."""

    code = Code.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision is a future revision"


class NoSpaceError(RequestError):
    """The store has reached its size limit. Delete and compact, then disarm the alarm."""

    code = Code.RESOURCE_EXHAUSTED
    text = "etcdserver: mvcc: database space exceeded"


# --- leases


class LeaseNotFoundError(RequestError):
    """The lease was never granted, has expired or was revoked."""

    code = Code.NOT_FOUND
    text = "etcdserver: requested lease not found"


class LeaseExistsError(RequestError):
    """A lease with this id exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: lease already exists"


class LeaseTooLongError(RequestError):
    """The TTL is above etcd's limit."""

    code = Code.OUT_OF_RANGE
    text = "etcdserver: too large lease TTL"


# --- locks and elections


class SessionExpiredError(RequestError):
    """A client that waited for a lock lost its key: the lease ended, or another client deleted the key."""

    text = "mutex: session is expired"


class NotElectedError(RequestError):
    """The leadership in the request has ended."""

    text = "election: not leader"


class NoElectedLeaderError(RequestError):
    """The election has no leader."""

    text = "election: no leader"


class MissingLeaderKeyError(RequestError):
    """A Proclaim or Resign request without a leader key."""

    text = '"leader" field must be provided'


# --- users, roles and tokens


class PermissionDeniedError(NotAllowedError):
    """The user lacks the permission for this request."""

    code = Code.PERMISSION_DENIED
    text = "etcdserver: permission denied"


class UserEmptyError(NotAllowedError):
    """Authentication is enabled and the request has no token; or a user without a name."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: user name is empty"


class InvalidAuthTokenError(NotAllowedError):
    """The token is unknown, has expired or was revoked: authenticate again."""

    code = Code.UNAUTHENTICATED
    text = "etcdserver: invalid auth token"


class AuthOldRevisionError(NotAllowedError):
    """Users or roles have changed since the token was issued: authenticate again."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: revision of auth store is old"


class AuthFailedError(NotAllowedError):
    """The user does not exist, or the password is wrong."""

    code = Code.INVALID_ARGUMENT
    text = "etcdserver: authentication failed, invalid user ID or password"


class NoPasswordUserError(RequestError):
    """The user has no password and can authenticate only by certificate."""

    text = "auth: authentication failed, password was given for no password user"


class AuthNotEnabledError(RequestError):
    """Authentication is disabled, so there are no tokens."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: authentication is not enabled"


class RootUserNotExistError(RequestError):
    """Authentication cannot be enabled without a user named root."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: root user does not exist"


class RootRoleNotExistError(RequestError):
    """Authentication cannot be enabled while the user root lacks the role root."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: root user does not have root role"


class UserAlreadyExistsError(RequestError):
    """A user with this name exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: user name already exists"


class UserNotFoundError(RequestError):
    """No user has this name."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: user name not found"


class RoleEmptyError(InvalidArgumentError):
    """A role needs a name."""

    text = "etcdserver: role name is empty"


class RoleAlreadyExistsError(RequestError):
    """A role with this name exists."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role name already exists"


class RoleNotFoundError(RequestError):
    """No role has this name."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role name not found"


class RoleNotGrantedError(RequestError):
    """The user does not have this role."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: role is not granted to the user"


class PermissionNotGivenError(InvalidArgumentError):
    """A grant without a permission."""

    text = "etcdserver: permission not given"


class PermissionNotGrantedError(RequestError):
    """The role does not have this permission."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: permission is not granted to the role"


class InvalidAuthManagementError(InvalidArgumentError):
    """The change would remove the user or role root while authentication is enabled, or grants a permission for no key."""

    text = "etcdserver: invalid auth management"


class VerifyOnlyError(RequestError):
    """This node has only the public key of --auth-token: it accepts tokens but cannot issue them."""

    text = "auth: token signing attempted with verify-only key"


# --- members and the leader


class MemberNotFoundError(RequestError):
    """No member has this id."""

    code = Code.NOT_FOUND
    text = "etcdserver: member not found"


class MemberExistsError(RequestError):
    """Another member has the id of the new one."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: member ID already exist"


class PeerUrlExistsError(RequestError):
    """Another member has this peer URL."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: Peer URLs already exists"


class BadMemberUrlsError(InvalidArgumentError):
    """The member has no peer URL, or one of them is not a URL with host and port."""

    text = "etcdserver: given member URLs are invalid"


class NotLearnerError(RequestError):
    """Only a learner can be promoted."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member"


class LearnerNotReadyError(RequestError):
    """The learner's log is too far behind the leader's."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member which is in sync with leader"
    retryable = True


class TooManyLearnersError(RequestError):
    """The cluster already has --max-learners learners."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: too many learner members in cluster"


class NotEnoughStartedError(RequestError):
    """After the change, the members that were ever started would not form a quorum."""

    code = Code.UNKNOWN  # as etcd's server sends it
    text = "etcdserver: re-configuration failed due to not enough started members"


class BadTransfereeError(RequestError):
    """The target of a leadership transfer is not a voting member."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: bad leader transferee"


class NotLeaderError(RequestError):
    """Only the leader can handle this request."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: not leader"
    retryable = True


class LearnerError(RequestError):
    """A learner handles only Status requests and serializable reads."""

    code = Code.FAILED_PRECONDITION  # as in etcd 3.6: Unavailable made clients try the same learner again
    text = "etcdserver: rpc not supported for learner"


class CorruptClusterError(RequestError):
    """The members' data differ. Writes are rejected until an operator has repaired the cluster."""

    code = Code.DATA_LOSS
    text = "etcdserver: corrupt cluster"


class UnhealthyClusterError(UnavailableError):
    """Too few members are connected for a change of the membership."""

    text = "etcdserver: unhealthy cluster"


class NoLeaderError(UnavailableError):
    """No leader is known, and the request does not wait for one."""

    text = "etcdserver: no leader"
    election_timeouts: int | None = None
    """For how many whole election timeouts the member has had no leader; None if it does not report that."""

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        return () if self.election_timeouts is None else ((LEADERLESS_HEADER, str(self.election_timeouts)),)


class LeaderChangedError(UnavailableError):
    """The leader changed during a linearizable read."""

    text = "etcdserver: leader changed"


class RequestTimeoutError(UnavailableError):
    """The server's own timeout passed; a write may still be applied."""

    text = "etcdserver: request timed out"


class LeaderFailureTimeoutError(UnavailableError):
    """The server's own timeout passed and the leader was lost meanwhile; a write may still be applied."""

    text = "etcdserver: request timed out, possibly due to previous leader failure"


class StoppedError(UnavailableError):
    """This node is shutting down."""

    text = "etcdserver: server stopped"


class WrongDowngradeFormatError(InvalidArgumentError):
    """The target of a downgrade is not a version number."""

    text = "etcdserver: wrong downgrade target version format"


class InvalidDowngradeTargetError(InvalidArgumentError):
    """A cluster can be downgraded by one minor version only."""

    text = "etcdserver: invalid downgrade target version"


class DowngradeInProgressError(RequestError):
    """The cluster is already being downgraded."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: cluster has a downgrade job in progress"


class NoDowngradeError(RequestError):
    """There is no downgrade to cancel."""

    code = Code.FAILED_PRECONDITION
    text = "etcdserver: no inflight downgrade job"


# --- calls


class InvalidClientVersionError(InvalidArgumentError):
    """The metadata client-api-version is not text."""

    text = "etcdserver: invalid client api version"


class TooManyRequestsError(RequestError):
    """The node applies committed entries too slowly, or has too many pending requests."""

    code = Code.RESOURCE_EXHAUSTED
    text = "etcdserver: too many requests"
    retryable = True


class DeadlineExceededError(RequestError):
    """The client's timeout passed; a write may still be applied."""

    code = Code.DEADLINE_EXCEEDED
    text = "context deadline exceeded"
