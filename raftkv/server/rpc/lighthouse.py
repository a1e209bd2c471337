"""torchft.LighthouseService: quorums for torchft's clients, decided by the leader.

A client names its job in the metadata `raftkv-job` or `room-id`, or before the @ of the server's address, percent-encoded:
`TORCHFT_LIGHTHOUSE=http://mnist@h1:2379`. torchft's own clients let users set only the address.
"""

from typing import Any
from urllib.parse import unquote

from raftkv.errors import InvalidArgumentError, RequestTooLargeError
from raftkv.pb import torchft as pb
from raftkv.pb.rpc import DeleteRangeRequest
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.lighthouse import DEFAULT_JOB, check_job_name
from raftkv.server.state.lighthouse.layout import job_range

SERVICE = "/torchft.LighthouseService/"
JOB = "raftkv-job"
ROOM = "room-id"
AUTHORITY = ":authority"
MAX_REQUEST_BYTES = 64 * 1024
"""Every quorum response contains the data of all groups, so each group's must be small."""
MAX_ID_CHARACTERS = 1024
"""Length of a replica_id, which is kept while its group lives."""
_ALIVE = pb.LighthouseHeartbeatResponse().SerializeToString()


class LighthouseService:
    """The gRPC service."""

    def __init__(self, callers: PendingQuorumCalls, authorizer: Authorizer) -> None:
        self._callers = callers
        self._authorizer = authorizer

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        heartbeat = (pb.LighthouseHeartbeatRequest, pb.LighthouseHeartbeatResponse)
        return [
            RpcMethod(SERVICE + "Quorum", Kind.UNARY, pb.LighthouseQuorumRequest, pb.LighthouseQuorumResponse, self.quorum),
            RpcMethod(SERVICE + "Heartbeat", Kind.UNARY, *heartbeat, self.heartbeat),
        ]

    def quorum(self, request: pb.LighthouseQuorumRequest, call: Call) -> Reply[bytes]:
        """Returns the next quorum that contains the group."""
        job = self._job(call, request.requester.replica_id)
        if len(call.body) > MAX_REQUEST_BYTES:
            raise RequestTooLargeError
        return self._callers.call(job, request.requester)

    def heartbeat(self, request: pb.LighthouseHeartbeatRequest, call: Call) -> Reply[bytes]:
        """Reports that a group is alive."""
        self._callers.heartbeat(self._job(call, request.replica_id), request.replica_id)
        reply: Reply[bytes] = Reply()
        reply.set_result(_ALIVE)
        return reply

    def _job(self, call: Call, group: str) -> str:
        """Returns the job. Raises NotAllowedError if the caller may not write to it."""
        if not group:
            raise InvalidArgumentError("raftkv: a replica group needs a replica_id")
        if len(group) > MAX_ID_CHARACTERS:
            raise InvalidArgumentError(f"raftkv: a replica_id has at most {MAX_ID_CHARACTERS:,} characters")
        job = job_of(call)
        check_job_name(job)
        key, end = job_range(job)
        self._authorizer.check_stream(call, DeleteRangeRequest(key=key, range_end=end))
        return job


def job_of(call: Call) -> str:
    """Returns the name of the job from the metadata or the address."""
    metadata: Any = call.metadata
    user, _, _ = str(metadata.get(AUTHORITY, "")).rpartition("@")
    named = metadata.get(JOB) or metadata.get(ROOM) or user
    return unquote(str(named)) if named else DEFAULT_JOB
