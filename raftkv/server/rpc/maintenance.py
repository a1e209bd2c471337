"""etcdserverpb.Maintenance: status, alarms, hashes, snapshots, defragmentation, leadership transfer and downgrades."""

from asyncio import timeout
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from raftkv.errors import (
    BadTransfereeError,
    NotLeaderError,
    RequestError,
    RequestTimeoutError,
    StorageError,
    TransferDroppedError,
)
from raftkv.pb import rpc
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.downgrades import API_VERSION, STORAGE_VERSION, Downgrades
from raftkv.server.rpc.metadata import snapshot_format
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.auth.store import ANONYMOUS
from raftkv.server.state.command import ALARM, body
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.state.mvcc.sliced_work import SlicedWork

PREFIX = "/etcdserverpb.Maintenance/"


class MaintenanceService:
    """The gRPC service."""

    def __init__(self, replica: Replica, quota: BackendQuota, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._replica = replica
        self._quota = quota
        self._downgrades = Downgrades(replica)

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod(PREFIX + "Status", Kind.UNARY, rpc.StatusRequest, rpc.StatusResponse, self.status),
            RpcMethod(PREFIX + "Alarm", Kind.UNARY, rpc.AlarmRequest, rpc.AlarmResponse, self.alarm),
            RpcMethod(PREFIX + "Defragment", Kind.UNARY, rpc.DefragmentRequest, rpc.DefragmentResponse, self.defragment),
            RpcMethod(PREFIX + "Hash", Kind.UNARY, rpc.HashRequest, rpc.HashResponse, self.hash),
            RpcMethod(PREFIX + "HashKV", Kind.UNARY, rpc.HashKVRequest, rpc.HashKVResponse, self.hash_kv),
            RpcMethod(PREFIX + "Snapshot", Kind.SERVER_STREAM, rpc.SnapshotRequest, rpc.SnapshotResponse, self.snapshot),
            RpcMethod(PREFIX + "MoveLeader", Kind.UNARY, rpc.MoveLeaderRequest, rpc.MoveLeaderResponse, self.move_leader),
            RpcMethod(PREFIX + "Downgrade", Kind.UNARY, rpc.DowngradeRequest, rpc.DowngradeResponse, self._downgrades.handle),
        ]

    def status(self, request: rpc.StatusRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (the signature of handlers)
        """Returns the status of this node."""
        return self._replica.read_local(self._status)

    def alarm(self, request: rpc.AlarmRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (the signature of handlers)
        """Returns, activates or deactivates alarms."""
        return self._replica.propose(body(ALARM, call.body), auth_info=call.auth_info or ANONYMOUS, caller=call)

    async def defragment(self, request: rpc.DefragmentRequest, call: Call) -> rpc.DefragmentResponse:  # noqa: ARG002 (as above)
        """Compacts the database files, so that the space of deleted rows is free again. Requests are served meanwhile."""
        try:
            await self._replica.maintenance.defragment()
        except StorageError as error:
            raise RequestError(str(error)) from error
        return rpc.DefragmentResponse()

    def hash(self, request: rpc.HashRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (as above)
        """Returns a checksum of all tables. It differs between nodes."""
        return self._replica.read_local(self._hash)

    def hash_kv(self, request: rpc.HashKVRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (as above)
        """Returns a checksum of all versions up to a revision. It is the same on all nodes."""
        return self._replica.read_local(lambda: self._hash_kv(request.revision))

    async def snapshot(self, request: rpc.SnapshotRequest, call: Call) -> AsyncIterator[rpc.SnapshotResponse]:  # noqa: ARG002 (as above)
        """Sends the state of this node as a file in blobs, followed by its SHA-256: a bbolt database, as etcd does, unless the
        client requests raftkv's own format.
        """
        if call.auth_info is not None:  # root was checked at this auth revision, whichever a signed token has
            call.auth_info = call.auth_info._replace(revision=self._replica.machine.auth.revision)
        left = self._replica.store.size_in_use
        etcd_format = snapshot_format(call.metadata) == "etcd"
        async with aclosing(self._replica.maintenance.archive(etcd_format=etcd_format)) as archive:
            async for blobs in archive:
                self._authorizer.check_root_stream(call)
                for blob in blobs:
                    # remaining_bytes is an estimate; only zero is exact, and marks the last chunk
                    left = 0 if blob.last else max(left - len(blob.data), 1)
                    response = rpc.SnapshotResponse(blob=blob.data, remaining_bytes=left, version=API_VERSION)
                    self._replica.fill_header(response.header)
                    yield response

    async def move_leader(self, request: rpc.MoveLeaderRequest, call: Call) -> rpc.MoveLeaderResponse:  # noqa: ARG002 (as above)
        """Transfers leadership. Only the leader can."""
        replica, target = self._replica, request.targetID
        if not replica.is_leader:
            raise NotLeaderError
        if target == replica.settings.node_id:
            replica.priority.suspend()
            return rpc.MoveLeaderResponse()
        member = replica.members.get(target)
        if member is None or member.isLearner:
            raise BadTransfereeError
        replica.priority.suspend()
        try:
            async with timeout(replica.settings.timeout_s):
                await replica.transfer_leadership(target)
        except (TimeoutError, TransferDroppedError) as error:
            raise RequestTimeoutError from error
        return rpc.MoveLeaderResponse()

    def _hash(self) -> SlicedWork[rpc.HashResponse]:
        response = rpc.HashResponse()
        self._replica.fill_header(response.header)
        response.header.revision = self._replica.store.revision
        checksum = self._replica.store.hash_all()
        response.hash = checksum if isinstance(checksum, int) else (yield from checksum)
        return response

    def _hash_kv(self, revision: int) -> SlicedWork[rpc.HashKVResponse]:
        response = rpc.HashKVResponse()
        self._replica.fill_header(response.header)
        response.header.revision = self._replica.store.revision
        hashed = self._replica.store.hash(revision)
        if not isinstance(hashed, KeyValueHash):
            hashed = yield from hashed
        response.hash = hashed.checksum
        response.hash_revision = hashed.revision
        response.compact_revision = hashed.compact_revision
        return response

    def _status(self) -> rpc.StatusResponse:
        replica = self._replica
        response = rpc.StatusResponse(
            version=API_VERSION,
            dbSize=replica.store.size_in_use,  # as etcd, what the quota counts
            leader=replica.leader,
            raftIndex=replica.commit_index,
            raftTerm=replica.term,
            raftAppliedIndex=replica.machine.applied_index,
            errors=self._errors(),
            dbSizeInUse=replica.store.size_in_use,
            isLearner=replica.is_learner,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=self._quota.limit or 0,
        )
        if target := replica.machine.downgrade_target:
            response.downgradeInfo.enabled = True
            response.downgradeInfo.targetVersion = target
        replica.fill_header(response.header)
        response.header.revision = replica.store.revision
        return response

    def _errors(self) -> list[str]:
        """Returns problems with etcd's texts (server/etcdserver/api/v3rpc/maintenance.go)."""
        errors = [
            f"memberID:{member} alarm:{rpc.AlarmType.Name(alarm)} " for member, alarm in sorted(self._replica.machine.alarms)
        ]
        if not self._replica.leader:
            errors.insert(0, "etcdserver: no leader")
        return errors
