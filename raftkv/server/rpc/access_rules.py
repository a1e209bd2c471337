"""Permissions of all gRPC methods while authentication is enabled.

    OPEN                  no user needed: methods that come before authentication, and health checks
    ANY_USER              any user
    KEYS                  any user with permissions for the keys: reads are checked when they access the state
                          (`Authorizer.check`), writes when they are applied (`raftkv.server.state.authorization`)
    KEYS_OF_EACH_REQUEST  as KEYS, for each request of a stream: a rejection does not end the stream
    ROOT                  the role root

A method without a rule is rejected; a test finds methods without one. In etcd, member lists, alarms, compactions and leases were
open to all clients for years (CVE-2026-33413).
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from typing import Final


class AccessRule(Enum):
    """The permission that a method requires."""

    OPEN = "open"
    ANY_USER = "any user"
    KEYS = "keys"
    KEYS_OF_EACH_REQUEST = "keys of each request"
    ROOT = "root"
    DENIED = "denied"


_AUTH, _KV, _LEASE = "etcdserverpb.Auth", "etcdserverpb.KV", "etcdserverpb.Lease"
_RENDEZVOUS = "raftkv.v1.Rendezvous"
_LIGHTHOUSE = "torchft.LighthouseService"
_QUOTAS = "raftkv.v1.Quotas"
_CLUSTER, _MAINTENANCE = "etcdserverpb.Cluster", "etcdserverpb.Maintenance"

_RULES: Final[Mapping[AccessRule, Iterable[tuple[str, str]]]] = {
    AccessRule.OPEN: (
        (_AUTH, "Authenticate"),
        ("grpc.health.v1.Health", "Check Watch"),
        ("grpc.reflection.v1.ServerReflection", "ServerReflectionInfo"),
        ("grpc.reflection.v1alpha.ServerReflection", "ServerReflectionInfo"),
    ),
    AccessRule.ANY_USER: (
        (_AUTH, "UserGet RoleGet"),  # only the caller's own user and roles, which the handlers check
        (_CLUSTER, "MemberList"),
        (_LEASE, "LeaseGrant LeaseKeepAlive LeaseLeases"),  # the handlers check the keys of the leases
        (_MAINTENANCE, "Status Alarm"),  # Alarm is for reading; changes need the role root when they are applied
    ),
    AccessRule.KEYS: (
        (_KV, "Range RangeStream Put DeleteRange Txn"),
        ("raftkv.v1.Updates", "Update"),
        ("raftkv.v1.Owners", "Report Find"),
        (_QUOTAS, "Get List"),
        ("raftkv.v1.Space", "Measure"),
        (_RENDEZVOUS, "Join Leave Report Close Remove Exclude Readmit Preempt AcknowledgePreemption Look Watch World List"),
        (_RENDEZVOUS, "Reopen Barrier CancelBarrier Barriers Announce Discard Checkpoints History Heartbeat Steps WatchSteps"),
        (_RENDEZVOUS, "HandOver NodeReport NodeHeartbeat Machines"),
        (_LIGHTHOUSE, "Quorum Heartbeat"),
        (_LEASE, "LeaseRevoke LeaseTimeToLive"),
        ("v3lockpb.Lock", "Lock Unlock"),
        ("v3electionpb.Election", "Campaign Proclaim Leader Observe Resign"),
    ),
    AccessRule.KEYS_OF_EACH_REQUEST: (("etcdserverpb.Watch", "Watch"),),
    AccessRule.ROOT: (
        (_KV, "Compact"),
        (_AUTH, "AuthEnable AuthDisable AuthStatus"),
        (_AUTH, "UserAdd UserList UserDelete UserChangePassword UserGrantRole UserRevokeRole"),
        (_AUTH, "RoleAdd RoleList RoleDelete RoleGrantPermission RoleRevokePermission"),
        (_QUOTAS, "Set Remove"),
        ("raftkv.v1.Clients", "List"),
        (_CLUSTER, "MemberAdd MemberRemove MemberUpdate MemberPromote"),
        (_MAINTENANCE, "Defragment Hash HashKV Snapshot MoveLeader Downgrade"),
    ),
}


def _paths(methods: Iterable[tuple[str, str]]) -> Iterator[str]:
    for service, names in methods:
        yield from (f"/{service}/{name}" for name in names.split())


ACCESS_RULES: Final[Mapping[str, AccessRule]] = {path: access for access, methods in _RULES.items() for path in _paths(methods)}
"""Maps the path of a method to its rule."""

_OF_ONE_NODE = ((_MAINTENANCE, "Defragment Hash HashKV Snapshot"),)
"""They use only the state that authorizes them, and must work without a quorum."""
_FROM_THE_LEADER = ((_LEASE, "LeaseTimeToLive"), ("raftkv.v1.Owners", "Find"), (_RENDEZVOUS, "Steps WatchSteps"))
"""Their responses are newer than this node's state."""

AFTER_CATCHING_UP: Final = frozenset(
    _paths([*_RULES[AccessRule.ROOT], (_MAINTENANCE, "Alarm"), *_FROM_THE_LEADER])
) - frozenset(_paths(_OF_ONE_NODE))
"""Methods whose callers are authenticated after a linearizable read. A node that lags may not know that authentication is enabled,
or that a token is revoked.
"""
