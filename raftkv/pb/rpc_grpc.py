"""Stubs for grpcio. Generated from proto/etcd/rpc.proto by proto/generate.py. Do not edit."""

from __future__ import annotations

import grpc
import grpc.aio

from raftkv.pb import rpc


class KVStub:
    """The service etcdserverpb.KV."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Range: grpc.UnaryUnaryMultiCallable[rpc.RangeRequest, rpc.RangeResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Range", rpc.RangeRequest.SerializeToString, rpc.RangeResponse.FromString
        )
        self.RangeStream: grpc.UnaryStreamMultiCallable[rpc.RangeRequest, rpc.RangeStreamResponse] = channel.unary_stream(
            "/etcdserverpb.KV/RangeStream", rpc.RangeRequest.SerializeToString, rpc.RangeStreamResponse.FromString
        )
        self.Put: grpc.UnaryUnaryMultiCallable[rpc.PutRequest, rpc.PutResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Put", rpc.PutRequest.SerializeToString, rpc.PutResponse.FromString
        )
        self.DeleteRange: grpc.UnaryUnaryMultiCallable[rpc.DeleteRangeRequest, rpc.DeleteRangeResponse] = channel.unary_unary(
            "/etcdserverpb.KV/DeleteRange", rpc.DeleteRangeRequest.SerializeToString, rpc.DeleteRangeResponse.FromString
        )
        self.Txn: grpc.UnaryUnaryMultiCallable[rpc.TxnRequest, rpc.TxnResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Txn", rpc.TxnRequest.SerializeToString, rpc.TxnResponse.FromString
        )
        self.Compact: grpc.UnaryUnaryMultiCallable[rpc.CompactionRequest, rpc.CompactionResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Compact", rpc.CompactionRequest.SerializeToString, rpc.CompactionResponse.FromString
        )


class KVAsyncStub:
    """The service etcdserverpb.KV."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Range: grpc.aio.UnaryUnaryMultiCallable[rpc.RangeRequest, rpc.RangeResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Range", rpc.RangeRequest.SerializeToString, rpc.RangeResponse.FromString
        )
        self.RangeStream: grpc.aio.UnaryStreamMultiCallable[rpc.RangeRequest, rpc.RangeStreamResponse] = channel.unary_stream(
            "/etcdserverpb.KV/RangeStream", rpc.RangeRequest.SerializeToString, rpc.RangeStreamResponse.FromString
        )
        self.Put: grpc.aio.UnaryUnaryMultiCallable[rpc.PutRequest, rpc.PutResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Put", rpc.PutRequest.SerializeToString, rpc.PutResponse.FromString
        )
        self.DeleteRange: grpc.aio.UnaryUnaryMultiCallable[rpc.DeleteRangeRequest, rpc.DeleteRangeResponse] = channel.unary_unary(
            "/etcdserverpb.KV/DeleteRange", rpc.DeleteRangeRequest.SerializeToString, rpc.DeleteRangeResponse.FromString
        )
        self.Txn: grpc.aio.UnaryUnaryMultiCallable[rpc.TxnRequest, rpc.TxnResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Txn", rpc.TxnRequest.SerializeToString, rpc.TxnResponse.FromString
        )
        self.Compact: grpc.aio.UnaryUnaryMultiCallable[rpc.CompactionRequest, rpc.CompactionResponse] = channel.unary_unary(
            "/etcdserverpb.KV/Compact", rpc.CompactionRequest.SerializeToString, rpc.CompactionResponse.FromString
        )


class WatchStub:
    """The service etcdserverpb.Watch."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Watch: grpc.StreamStreamMultiCallable[rpc.WatchRequest, rpc.WatchResponse] = channel.stream_stream(
            "/etcdserverpb.Watch/Watch", rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString
        )


class WatchAsyncStub:
    """The service etcdserverpb.Watch."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Watch: grpc.aio.StreamStreamMultiCallable[rpc.WatchRequest, rpc.WatchResponse] = channel.stream_stream(
            "/etcdserverpb.Watch/Watch", rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString
        )


class LeaseStub:
    """The service etcdserverpb.Lease."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.LeaseGrant: grpc.UnaryUnaryMultiCallable[rpc.LeaseGrantRequest, rpc.LeaseGrantResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest.SerializeToString, rpc.LeaseGrantResponse.FromString
        )
        self.LeaseRevoke: grpc.UnaryUnaryMultiCallable[rpc.LeaseRevokeRequest, rpc.LeaseRevokeResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeRequest.SerializeToString, rpc.LeaseRevokeResponse.FromString
        )
        self.LeaseKeepAlive: grpc.StreamStreamMultiCallable[rpc.LeaseKeepAliveRequest, rpc.LeaseKeepAliveResponse] = channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest.SerializeToString, rpc.LeaseKeepAliveResponse.FromString
        )
        self.LeaseTimeToLive: grpc.UnaryUnaryMultiCallable[rpc.LeaseTimeToLiveRequest, rpc.LeaseTimeToLiveResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest.SerializeToString, rpc.LeaseTimeToLiveResponse.FromString
        )
        self.LeaseLeases: grpc.UnaryUnaryMultiCallable[rpc.LeaseLeasesRequest, rpc.LeaseLeasesResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesRequest.SerializeToString, rpc.LeaseLeasesResponse.FromString
        )


class LeaseAsyncStub:
    """The service etcdserverpb.Lease."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.LeaseGrant: grpc.aio.UnaryUnaryMultiCallable[rpc.LeaseGrantRequest, rpc.LeaseGrantResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest.SerializeToString, rpc.LeaseGrantResponse.FromString
        )
        self.LeaseRevoke: grpc.aio.UnaryUnaryMultiCallable[rpc.LeaseRevokeRequest, rpc.LeaseRevokeResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeRequest.SerializeToString, rpc.LeaseRevokeResponse.FromString
        )
        self.LeaseKeepAlive: grpc.aio.StreamStreamMultiCallable[rpc.LeaseKeepAliveRequest, rpc.LeaseKeepAliveResponse] = channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest.SerializeToString, rpc.LeaseKeepAliveResponse.FromString
        )
        self.LeaseTimeToLive: grpc.aio.UnaryUnaryMultiCallable[rpc.LeaseTimeToLiveRequest, rpc.LeaseTimeToLiveResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest.SerializeToString, rpc.LeaseTimeToLiveResponse.FromString
        )
        self.LeaseLeases: grpc.aio.UnaryUnaryMultiCallable[rpc.LeaseLeasesRequest, rpc.LeaseLeasesResponse] = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesRequest.SerializeToString, rpc.LeaseLeasesResponse.FromString
        )


class ClusterStub:
    """The service etcdserverpb.Cluster."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.MemberAdd: grpc.UnaryUnaryMultiCallable[rpc.MemberAddRequest, rpc.MemberAddResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberAdd", rpc.MemberAddRequest.SerializeToString, rpc.MemberAddResponse.FromString
        )
        self.MemberRemove: grpc.UnaryUnaryMultiCallable[rpc.MemberRemoveRequest, rpc.MemberRemoveResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberRemove", rpc.MemberRemoveRequest.SerializeToString, rpc.MemberRemoveResponse.FromString
        )
        self.MemberUpdate: grpc.UnaryUnaryMultiCallable[rpc.MemberUpdateRequest, rpc.MemberUpdateResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberUpdate", rpc.MemberUpdateRequest.SerializeToString, rpc.MemberUpdateResponse.FromString
        )
        self.MemberList: grpc.UnaryUnaryMultiCallable[rpc.MemberListRequest, rpc.MemberListResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberList", rpc.MemberListRequest.SerializeToString, rpc.MemberListResponse.FromString
        )
        self.MemberPromote: grpc.UnaryUnaryMultiCallable[rpc.MemberPromoteRequest, rpc.MemberPromoteResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberPromote", rpc.MemberPromoteRequest.SerializeToString, rpc.MemberPromoteResponse.FromString
        )


class ClusterAsyncStub:
    """The service etcdserverpb.Cluster."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.MemberAdd: grpc.aio.UnaryUnaryMultiCallable[rpc.MemberAddRequest, rpc.MemberAddResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberAdd", rpc.MemberAddRequest.SerializeToString, rpc.MemberAddResponse.FromString
        )
        self.MemberRemove: grpc.aio.UnaryUnaryMultiCallable[rpc.MemberRemoveRequest, rpc.MemberRemoveResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberRemove", rpc.MemberRemoveRequest.SerializeToString, rpc.MemberRemoveResponse.FromString
        )
        self.MemberUpdate: grpc.aio.UnaryUnaryMultiCallable[rpc.MemberUpdateRequest, rpc.MemberUpdateResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberUpdate", rpc.MemberUpdateRequest.SerializeToString, rpc.MemberUpdateResponse.FromString
        )
        self.MemberList: grpc.aio.UnaryUnaryMultiCallable[rpc.MemberListRequest, rpc.MemberListResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberList", rpc.MemberListRequest.SerializeToString, rpc.MemberListResponse.FromString
        )
        self.MemberPromote: grpc.aio.UnaryUnaryMultiCallable[rpc.MemberPromoteRequest, rpc.MemberPromoteResponse] = channel.unary_unary(
            "/etcdserverpb.Cluster/MemberPromote", rpc.MemberPromoteRequest.SerializeToString, rpc.MemberPromoteResponse.FromString
        )


class MaintenanceStub:
    """The service etcdserverpb.Maintenance."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.Alarm: grpc.UnaryUnaryMultiCallable[rpc.AlarmRequest, rpc.AlarmResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Alarm", rpc.AlarmRequest.SerializeToString, rpc.AlarmResponse.FromString
        )
        self.Status: grpc.UnaryUnaryMultiCallable[rpc.StatusRequest, rpc.StatusResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Status", rpc.StatusRequest.SerializeToString, rpc.StatusResponse.FromString
        )
        self.Defragment: grpc.UnaryUnaryMultiCallable[rpc.DefragmentRequest, rpc.DefragmentResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Defragment", rpc.DefragmentRequest.SerializeToString, rpc.DefragmentResponse.FromString
        )
        self.Hash: grpc.UnaryUnaryMultiCallable[rpc.HashRequest, rpc.HashResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Hash", rpc.HashRequest.SerializeToString, rpc.HashResponse.FromString
        )
        self.HashKV: grpc.UnaryUnaryMultiCallable[rpc.HashKVRequest, rpc.HashKVResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/HashKV", rpc.HashKVRequest.SerializeToString, rpc.HashKVResponse.FromString
        )
        self.Snapshot: grpc.UnaryStreamMultiCallable[rpc.SnapshotRequest, rpc.SnapshotResponse] = channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot", rpc.SnapshotRequest.SerializeToString, rpc.SnapshotResponse.FromString
        )
        self.MoveLeader: grpc.UnaryUnaryMultiCallable[rpc.MoveLeaderRequest, rpc.MoveLeaderResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/MoveLeader", rpc.MoveLeaderRequest.SerializeToString, rpc.MoveLeaderResponse.FromString
        )
        self.Downgrade: grpc.UnaryUnaryMultiCallable[rpc.DowngradeRequest, rpc.DowngradeResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Downgrade", rpc.DowngradeRequest.SerializeToString, rpc.DowngradeResponse.FromString
        )


class MaintenanceAsyncStub:
    """The service etcdserverpb.Maintenance."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.Alarm: grpc.aio.UnaryUnaryMultiCallable[rpc.AlarmRequest, rpc.AlarmResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Alarm", rpc.AlarmRequest.SerializeToString, rpc.AlarmResponse.FromString
        )
        self.Status: grpc.aio.UnaryUnaryMultiCallable[rpc.StatusRequest, rpc.StatusResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Status", rpc.StatusRequest.SerializeToString, rpc.StatusResponse.FromString
        )
        self.Defragment: grpc.aio.UnaryUnaryMultiCallable[rpc.DefragmentRequest, rpc.DefragmentResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Defragment", rpc.DefragmentRequest.SerializeToString, rpc.DefragmentResponse.FromString
        )
        self.Hash: grpc.aio.UnaryUnaryMultiCallable[rpc.HashRequest, rpc.HashResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Hash", rpc.HashRequest.SerializeToString, rpc.HashResponse.FromString
        )
        self.HashKV: grpc.aio.UnaryUnaryMultiCallable[rpc.HashKVRequest, rpc.HashKVResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/HashKV", rpc.HashKVRequest.SerializeToString, rpc.HashKVResponse.FromString
        )
        self.Snapshot: grpc.aio.UnaryStreamMultiCallable[rpc.SnapshotRequest, rpc.SnapshotResponse] = channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot", rpc.SnapshotRequest.SerializeToString, rpc.SnapshotResponse.FromString
        )
        self.MoveLeader: grpc.aio.UnaryUnaryMultiCallable[rpc.MoveLeaderRequest, rpc.MoveLeaderResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/MoveLeader", rpc.MoveLeaderRequest.SerializeToString, rpc.MoveLeaderResponse.FromString
        )
        self.Downgrade: grpc.aio.UnaryUnaryMultiCallable[rpc.DowngradeRequest, rpc.DowngradeResponse] = channel.unary_unary(
            "/etcdserverpb.Maintenance/Downgrade", rpc.DowngradeRequest.SerializeToString, rpc.DowngradeResponse.FromString
        )


class AuthStub:
    """The service etcdserverpb.Auth."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.AuthEnable: grpc.UnaryUnaryMultiCallable[rpc.AuthEnableRequest, rpc.AuthEnableResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthEnable", rpc.AuthEnableRequest.SerializeToString, rpc.AuthEnableResponse.FromString
        )
        self.AuthDisable: grpc.UnaryUnaryMultiCallable[rpc.AuthDisableRequest, rpc.AuthDisableResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthDisable", rpc.AuthDisableRequest.SerializeToString, rpc.AuthDisableResponse.FromString
        )
        self.AuthStatus: grpc.UnaryUnaryMultiCallable[rpc.AuthStatusRequest, rpc.AuthStatusResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthStatus", rpc.AuthStatusRequest.SerializeToString, rpc.AuthStatusResponse.FromString
        )
        self.Authenticate: grpc.UnaryUnaryMultiCallable[rpc.AuthenticateRequest, rpc.AuthenticateResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/Authenticate", rpc.AuthenticateRequest.SerializeToString, rpc.AuthenticateResponse.FromString
        )
        self.UserAdd: grpc.UnaryUnaryMultiCallable[rpc.AuthUserAddRequest, rpc.AuthUserAddResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserAdd", rpc.AuthUserAddRequest.SerializeToString, rpc.AuthUserAddResponse.FromString
        )
        self.UserGet: grpc.UnaryUnaryMultiCallable[rpc.AuthUserGetRequest, rpc.AuthUserGetResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserGet", rpc.AuthUserGetRequest.SerializeToString, rpc.AuthUserGetResponse.FromString
        )
        self.UserList: grpc.UnaryUnaryMultiCallable[rpc.AuthUserListRequest, rpc.AuthUserListResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserList", rpc.AuthUserListRequest.SerializeToString, rpc.AuthUserListResponse.FromString
        )
        self.UserDelete: grpc.UnaryUnaryMultiCallable[rpc.AuthUserDeleteRequest, rpc.AuthUserDeleteResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserDelete", rpc.AuthUserDeleteRequest.SerializeToString, rpc.AuthUserDeleteResponse.FromString
        )
        self.UserChangePassword: grpc.UnaryUnaryMultiCallable[rpc.AuthUserChangePasswordRequest, rpc.AuthUserChangePasswordResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserChangePassword", rpc.AuthUserChangePasswordRequest.SerializeToString, rpc.AuthUserChangePasswordResponse.FromString
        )
        self.UserGrantRole: grpc.UnaryUnaryMultiCallable[rpc.AuthUserGrantRoleRequest, rpc.AuthUserGrantRoleResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest.SerializeToString, rpc.AuthUserGrantRoleResponse.FromString
        )
        self.UserRevokeRole: grpc.UnaryUnaryMultiCallable[rpc.AuthUserRevokeRoleRequest, rpc.AuthUserRevokeRoleResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserRevokeRole", rpc.AuthUserRevokeRoleRequest.SerializeToString, rpc.AuthUserRevokeRoleResponse.FromString
        )
        self.RoleAdd: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleAddRequest, rpc.AuthRoleAddResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleAdd", rpc.AuthRoleAddRequest.SerializeToString, rpc.AuthRoleAddResponse.FromString
        )
        self.RoleGet: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleGetRequest, rpc.AuthRoleGetResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleGet", rpc.AuthRoleGetRequest.SerializeToString, rpc.AuthRoleGetResponse.FromString
        )
        self.RoleList: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleListRequest, rpc.AuthRoleListResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleList", rpc.AuthRoleListRequest.SerializeToString, rpc.AuthRoleListResponse.FromString
        )
        self.RoleDelete: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleDeleteRequest, rpc.AuthRoleDeleteResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleDelete", rpc.AuthRoleDeleteRequest.SerializeToString, rpc.AuthRoleDeleteResponse.FromString
        )
        self.RoleGrantPermission: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleGrantPermissionRequest, rpc.AuthRoleGrantPermissionResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest.SerializeToString, rpc.AuthRoleGrantPermissionResponse.FromString
        )
        self.RoleRevokePermission: grpc.UnaryUnaryMultiCallable[rpc.AuthRoleRevokePermissionRequest, rpc.AuthRoleRevokePermissionResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleRevokePermission", rpc.AuthRoleRevokePermissionRequest.SerializeToString, rpc.AuthRoleRevokePermissionResponse.FromString
        )


class AuthAsyncStub:
    """The service etcdserverpb.Auth."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.AuthEnable: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthEnableRequest, rpc.AuthEnableResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthEnable", rpc.AuthEnableRequest.SerializeToString, rpc.AuthEnableResponse.FromString
        )
        self.AuthDisable: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthDisableRequest, rpc.AuthDisableResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthDisable", rpc.AuthDisableRequest.SerializeToString, rpc.AuthDisableResponse.FromString
        )
        self.AuthStatus: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthStatusRequest, rpc.AuthStatusResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/AuthStatus", rpc.AuthStatusRequest.SerializeToString, rpc.AuthStatusResponse.FromString
        )
        self.Authenticate: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthenticateRequest, rpc.AuthenticateResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/Authenticate", rpc.AuthenticateRequest.SerializeToString, rpc.AuthenticateResponse.FromString
        )
        self.UserAdd: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserAddRequest, rpc.AuthUserAddResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserAdd", rpc.AuthUserAddRequest.SerializeToString, rpc.AuthUserAddResponse.FromString
        )
        self.UserGet: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserGetRequest, rpc.AuthUserGetResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserGet", rpc.AuthUserGetRequest.SerializeToString, rpc.AuthUserGetResponse.FromString
        )
        self.UserList: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserListRequest, rpc.AuthUserListResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserList", rpc.AuthUserListRequest.SerializeToString, rpc.AuthUserListResponse.FromString
        )
        self.UserDelete: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserDeleteRequest, rpc.AuthUserDeleteResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserDelete", rpc.AuthUserDeleteRequest.SerializeToString, rpc.AuthUserDeleteResponse.FromString
        )
        self.UserChangePassword: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserChangePasswordRequest, rpc.AuthUserChangePasswordResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserChangePassword", rpc.AuthUserChangePasswordRequest.SerializeToString, rpc.AuthUserChangePasswordResponse.FromString
        )
        self.UserGrantRole: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserGrantRoleRequest, rpc.AuthUserGrantRoleResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest.SerializeToString, rpc.AuthUserGrantRoleResponse.FromString
        )
        self.UserRevokeRole: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthUserRevokeRoleRequest, rpc.AuthUserRevokeRoleResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/UserRevokeRole", rpc.AuthUserRevokeRoleRequest.SerializeToString, rpc.AuthUserRevokeRoleResponse.FromString
        )
        self.RoleAdd: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleAddRequest, rpc.AuthRoleAddResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleAdd", rpc.AuthRoleAddRequest.SerializeToString, rpc.AuthRoleAddResponse.FromString
        )
        self.RoleGet: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleGetRequest, rpc.AuthRoleGetResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleGet", rpc.AuthRoleGetRequest.SerializeToString, rpc.AuthRoleGetResponse.FromString
        )
        self.RoleList: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleListRequest, rpc.AuthRoleListResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleList", rpc.AuthRoleListRequest.SerializeToString, rpc.AuthRoleListResponse.FromString
        )
        self.RoleDelete: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleDeleteRequest, rpc.AuthRoleDeleteResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleDelete", rpc.AuthRoleDeleteRequest.SerializeToString, rpc.AuthRoleDeleteResponse.FromString
        )
        self.RoleGrantPermission: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleGrantPermissionRequest, rpc.AuthRoleGrantPermissionResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest.SerializeToString, rpc.AuthRoleGrantPermissionResponse.FromString
        )
        self.RoleRevokePermission: grpc.aio.UnaryUnaryMultiCallable[rpc.AuthRoleRevokePermissionRequest, rpc.AuthRoleRevokePermissionResponse] = channel.unary_unary(
            "/etcdserverpb.Auth/RoleRevokePermission", rpc.AuthRoleRevokePermissionRequest.SerializeToString, rpc.AuthRoleRevokePermissionResponse.FromString
        )
