"""Authorizes commands again at apply time: users and roles may have changed since the proposal, and only the log's order gives all
replicas the same answer. Each command's row in raftkv.server.state.command has its permission.
"""

from typing import Any

from raftkv.errors import UserEmptyError
from raftkv.pb.rendezvous import JobChange, NodeReports, Rejoin
from raftkv.pb.rpc import AlarmRequest, DeleteRangeRequest, PutRequest
from raftkv.recipes.requests import prefix_end
from raftkv.server.encoding.kv import PlainPut
from raftkv.server.encoding.txn import GET, PlainTxn
from raftkv.server.state.auth.access import LeaseKeys
from raftkv.server.state.auth.permissions import Permissions
from raftkv.server.state.auth.store import ANONYMOUS, NODE, AuthInfo, AuthStore
from raftkv.server.state.command import CommandPermission
from raftkv.server.state.jobs.keys import job_prefix


def authorize_command(auth: AuthStore, permission: CommandPermission, request: Any, auth_info: AuthInfo) -> None:
    """Raises as AuthStore.check does, if the user may not have the command applied. Call it only while authentication is on."""
    match permission:
        case CommandPermission.KEYS:
            auth.check(auth_info, request)
        case CommandPermission.JOB:
            _check_job(auth, request, auth_info)
        case CommandPermission.USER:
            auth.check_user(auth_info)
        case CommandPermission.ROOT:
            auth.check_root(auth_info)
        case CommandPermission.NODE:
            if auth_info != NODE:
                auth.check_root(auth_info)
        case CommandPermission.INTERNAL:
            if auth_info.user == ANONYMOUS.user:
                raise UserEmptyError
            if auth_info.user and not _lists_alarms(request):
                auth.check_root(auth_info)


def allows_plain_write(permissions: Permissions, key: bytes, lease: int, lease_keys: LeaseKeys) -> bool:
    """As `is_allowed` (raftkv.server.state.auth.access), for a put or a deletion of one key without options."""
    return permissions.may_write(key) and (not lease or permissions.may_write_all(lease_keys(lease)))


def allows_plain_txn(permissions: Permissions, txn: PlainTxn | list[PlainPut], lease_keys: LeaseKeys) -> bool:
    """The same for a plain transaction."""
    if isinstance(txn, list):
        return permissions.may_write_all([key for key, _ in txn])
    for operation in (txn.success, txn.failure):
        if operation is None:
            continue
        if operation.kind != GET:
            if not allows_plain_write(permissions, operation.key, operation.lease, lease_keys):
                return False
        elif operation.key != txn.key and not permissions.may_read(operation.key):
            return False
    return permissions.may_read(txn.key)


def _check_job(auth: AuthStore, change: JobChange | Rejoin | NodeReports, auth_info: AuthInfo) -> None:
    """A change of a job needs write permission for all keys of the job; joining needs permission for the lease too, as a put does."""
    kind = change.WhichOneof("change") if isinstance(change, JobChange) else "batch"
    request: Any = change if kind == "batch" else getattr(change, kind or "join")
    prefix = job_prefix(request.job).encode()
    auth.check(auth_info, DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)))
    if kind == "join":
        auth.check(auth_info, PutRequest(key=prefix, lease=request.lease))


def _lists_alarms(request: Any) -> bool:
    """Listing alarms goes through the log, as in etcd."""
    return isinstance(request, AlarmRequest) and request.action == AlarmRequest.GET
