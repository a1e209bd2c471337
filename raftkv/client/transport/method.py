"""The gRPC methods that the client calls, and whether a request may be sent again after a failure."""

from enum import Enum
from typing import NamedTuple

from google.protobuf.message import Message

from raftkv.client.transport.channel import Metadata
from raftkv.pb import rpc
from raftkv.pb.update import UpdateResponse


class Repeat(Enum):
    """Whether a request may be sent again if it may already have been executed."""

    ALWAYS = "always"
    """It changes nothing, or a second execution has no further effect."""
    BY_ID = "by id"
    """It goes through the Raft log, where raftkv recognizes a retry by its request id. Other servers do not."""
    NEVER = "never"
    """The server cannot distinguish a retry from a second request."""


class Method[Response: Message](NamedTuple):
    """A method with one request and one response."""

    path: str
    response: type[Response]
    repeat: Repeat = Repeat.NEVER


RANGE = Method("/etcdserverpb.KV/Range", rpc.RangeResponse, Repeat.ALWAYS)
PUT = Method("/etcdserverpb.KV/Put", rpc.PutResponse, Repeat.BY_ID)
DELETE_RANGE = Method("/etcdserverpb.KV/DeleteRange", rpc.DeleteRangeResponse, Repeat.BY_ID)
TXN = Method("/etcdserverpb.KV/Txn", rpc.TxnResponse, Repeat.BY_ID)
READ_TXN = Method("/etcdserverpb.KV/Txn", rpc.TxnResponse, Repeat.ALWAYS)
COMPACT = Method("/etcdserverpb.KV/Compact", rpc.CompactionResponse, Repeat.BY_ID)
LEASE_GRANT = Method("/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantResponse, Repeat.BY_ID)
NAMED_LEASE_GRANT = Method("/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantResponse, Repeat.ALWAYS)
"""With a random id from the client: "lease already exists" then means that an earlier attempt succeeded."""
LEASE_REVOKE = Method("/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeResponse, Repeat.BY_ID)
LEASE_TIME_TO_LIVE = Method("/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveResponse, Repeat.ALWAYS)
LEASE_LEASES = Method("/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesResponse, Repeat.ALWAYS)
MEMBER_LIST = Method("/etcdserverpb.Cluster/MemberList", rpc.MemberListResponse, Repeat.ALWAYS)
MEMBER_ADD = Method("/etcdserverpb.Cluster/MemberAdd", rpc.MemberAddResponse)
MEMBER_PROMOTE = Method("/etcdserverpb.Cluster/MemberPromote", rpc.MemberPromoteResponse)
MEMBER_UPDATE = Method("/etcdserverpb.Cluster/MemberUpdate", rpc.MemberUpdateResponse, Repeat.ALWAYS)
MEMBER_REMOVE = Method("/etcdserverpb.Cluster/MemberRemove", rpc.MemberRemoveResponse)
STATUS = Method("/etcdserverpb.Maintenance/Status", rpc.StatusResponse, Repeat.ALWAYS)
AUTHENTICATE = Method("/etcdserverpb.Auth/Authenticate", rpc.AuthenticateResponse, Repeat.ALWAYS)
ALARM = Method("/etcdserverpb.Maintenance/Alarm", rpc.AlarmResponse, Repeat.ALWAYS)
UPDATE = Method("/raftkv.v1.Updates/Update", UpdateResponse, Repeat.BY_ID)

MOVE_LEADER = Method("/etcdserverpb.Maintenance/MoveLeader", rpc.MoveLeaderResponse)
DEFRAGMENT = Method("/etcdserverpb.Maintenance/Defragment", rpc.DefragmentResponse, Repeat.ALWAYS)
HASH_KV = Method("/etcdserverpb.Maintenance/HashKV", rpc.HashKVResponse, Repeat.ALWAYS)
DOWNGRADE = Method("/etcdserverpb.Maintenance/Downgrade", rpc.DowngradeResponse)

SNAPSHOT_PATH = "/etcdserverpb.Maintenance/Snapshot"
RANGE_STREAM_PATH = "/etcdserverpb.KV/RangeStream"
WATCH_PATH = "/etcdserverpb.Watch/Watch"
LEASE_KEEP_ALIVE_PATH = "/etcdserverpb.Lease/LeaseKeepAlive"

STALENESS_HEADER = b"raftkv-max-staleness-ms"
_QUORUM_PATHS = (
    "/etcdserverpb.KV/",
    "/etcdserverpb.Lease/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Auth/",
    "/raftkv.v1.",
    ALARM.path,
    DOWNGRADE.path,
)


def needs_quorum(path: str, request: Message, metadata: Metadata) -> bool:
    """Whether a member without a leader cannot serve the request. False for an unknown service."""
    if isinstance(request, rpc.MemberListRequest):
        return request.linearizable
    if isinstance(request, rpc.RangeRequest):
        return not request.serializable and STALENESS_HEADER not in dict(metadata)
    if isinstance(request, rpc.TxnRequest):
        operations = [*request.success, *request.failure]
        return not operations or not all(operation.request_range.serializable for operation in operations)
    return path.startswith(_QUORUM_PATHS)
