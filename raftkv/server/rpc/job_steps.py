"""The methods of raftkv.v1.Rendezvous for training progress: heartbeats go to the leader, which computes the steps. They
make no log entries.
"""

import asyncio
from collections.abc import AsyncGenerator

from raftkv.errors import InvalidArgumentError, NotAllowedError
from raftkv.pb import rendezvous as pb
from raftkv.pb.rpc import DeleteRangeRequest, RangeRequest, ResponseHeader
from raftkv.recipes.requests import prefix_end
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.heartbeats import heartbeats, node_heartbeats
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.jobs import check_change
from raftkv.server.state.jobs.keys import check_name, job_prefix
from raftkv.server.state.jobs.validation import MAX_STEP, MAX_WORKERS_OF_NODE
from raftkv.server.stragglers import check_heartbeat

SERVICE = "/raftkv.v1.Rendezvous/"
INTERVAL_MS = 1000
MIN_INTERVAL_MS = 100
MAX_INTERVAL_MS = 3_600_000


class JobStepsService:
    """Heartbeat, NodeHeartbeat, Steps and WatchSteps."""

    def __init__(self, replica: Replica, authorizer: Authorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._heartbeats = heartbeats(replica, replica.watches.loop)
        self._node_heartbeats = node_heartbeats(replica, replica.watches.loop)

    def methods(self) -> list[RpcMethod]:
        """Returns these methods."""
        return [
            RpcMethod(SERVICE + "Heartbeat", Kind.UNARY, pb.HeartbeatRequest, pb.HeartbeatResponse, self.heartbeat),
            RpcMethod(SERVICE + "NodeHeartbeat", Kind.UNARY, pb.Heartbeats, pb.HeartbeatAnswers, self.node_heartbeat),
            RpcMethod(SERVICE + "Steps", Kind.UNARY, pb.StepsRequest, pb.StepsResponse, self.steps),
            RpcMethod(SERVICE + "WatchSteps", Kind.SERVER_STREAM, pb.StepsRequest, pb.StepsResponse, self.watch),
        ]

    def heartbeat(self, request: pb.HeartbeatRequest, call: Call) -> Reply[pb.HeartbeatResponse]:
        """Reports the progress of a worker. Requires write permission for the job."""
        check_change(request)
        check_heartbeat(request)
        self._check_write(call, request.job)
        return self._heartbeats.request(request)

    def node_heartbeat(self, request: pb.Heartbeats, call: Call) -> Reply[pb.HeartbeatAnswers]:
        """As `heartbeat`, for several workers."""
        if not 0 < len(request.each) <= MAX_WORKERS_OF_NODE or request.nodes:
            raise InvalidArgumentError(f"raftkv: a node sends 1 to {MAX_WORKERS_OF_NODE} heartbeats at a time")
        first = request.each[0]
        check_change(first)
        node, workers = (first.job, first.node, first.token, first.workers), first.workers
        for each in request.each:
            if (each.job, each.node, each.token, each.workers) != node:
                raise InvalidArgumentError("raftkv: these heartbeats must be of one node in one world")
            if each.stack or each.worker >= workers or each.step > MAX_STEP:  # the rest is as in the first
                check_change(each)
            check_heartbeat(each)
        self._check_write(call, first.job)
        return self._node_heartbeats.request(request)

    def _check_write(self, call: Call, job: str) -> None:
        prefix = job_prefix(job).encode()
        self._authorizer.check(call, DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)))

    async def steps(self, request: pb.StepsRequest, call: Call) -> pb.StepsResponse:
        """Returns the progress of all workers."""
        if request.job:
            check_name(request.job, "a job")
            self._check(call, request.job)
        answer = await self._replica.call_leader(PeerMethod.STEPS, request.SerializeToString())
        response = pb.StepsResponse.FromString(answer)
        if not request.job:
            allowed = [job for job in response.jobs if self._may_read(call, job.job)]
            response = pb.StepsResponse(jobs=allowed)
        header = ResponseHeader(revision=self._replica.store.revision)
        self._replica.fill_header(header)
        response.header.CopyFrom(header)
        return response

    async def watch(self, request: pb.StepsRequest, call: Call) -> AsyncGenerator[pb.StepsResponse]:
        """Sends the progress of all workers at a fixed interval."""
        interval_ms = request.interval_ms or INTERVAL_MS
        if not MIN_INTERVAL_MS <= interval_ms <= MAX_INTERVAL_MS:
            raise InvalidArgumentError(f"raftkv: an interval has {MIN_INTERVAL_MS} to {MAX_INTERVAL_MS} ms")
        while True:
            yield await self.steps(request, call)
            await asyncio.sleep(interval_ms / 1000)

    def _check(self, call: Call, job: str) -> None:
        prefix = job_prefix(job).encode()
        self._authorizer.check_stream(call, RangeRequest(key=prefix, range_end=prefix_end(prefix)))

    def _may_read(self, call: Call, job: str) -> bool:
        try:
            self._check(call, job)
        except NotAllowedError:
            return False
        return True
