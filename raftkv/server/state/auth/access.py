"""Decides whether permissions allow a request, as the client sent it.

One function covers everything: single requests, transactions with everything nested in them, watches, leases. It checks raw
ranges, before anything rewrites them (CVE-2026-73499), and both branches of every transaction, whichever runs (CVE-2026-33343).
It also checks the side effects of a put: `prev_kv` reads the previous value, and attaching a key to a lease lets the lease's
owner delete the other attached keys (CVE-2026-44283). Unknown requests are denied.
"""

from collections.abc import Callable
from typing import Any

from raftkv.pb.rpc import (
    Compare,
    DeleteRangeRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from raftkv.pb.update import UpdateRequest
from raftkv.server.state.auth.permissions import Keys, Permissions

LeaseKeys = Callable[[int], Keys]
"""Returns the keys that are attached to a lease; none if the lease does not exist."""


def is_allowed(permissions: Permissions, request: Any, lease_keys: LeaseKeys) -> bool:
    """Returns whether these permissions allow the request."""
    rule = _RULES.get(type(request))
    return permissions.is_root or (rule is not None and rule(permissions, request, lease_keys))


def _put(permissions: Permissions, request: PutRequest, lease_keys: LeaseKeys) -> bool:
    if not permissions.may_write(request.key) or (request.prev_kv and not permissions.may_read(request.key)):
        return False
    return not request.lease or permissions.may_write_all(lease_keys(request.lease))


def _range(permissions: Permissions, request: RangeRequest | WatchCreateRequest | Compare, _lease_keys: LeaseKeys) -> bool:
    return permissions.may_read(request.key, request.range_end)


def _delete_range(permissions: Permissions, request: DeleteRangeRequest, _lease_keys: LeaseKeys) -> bool:
    return permissions.may_write(request.key, request.range_end) and (
        not request.prev_kv or permissions.may_read(request.key, request.range_end)
    )


def _txn(permissions: Permissions, request: TxnRequest, lease_keys: LeaseKeys) -> bool:
    lease_keys = _each_once(lease_keys)
    return (
        all(_range(permissions, compare, lease_keys) for compare in request.compare)
        and all(_operation(permissions, operation, lease_keys) for operation in request.success)
        and all(_operation(permissions, operation, lease_keys) for operation in request.failure)
    )


def _operation(permissions: Permissions, operation: RequestOp, lease_keys: LeaseKeys) -> bool:
    kind = operation.WhichOneof("request")
    return kind is not None and is_allowed(permissions, getattr(operation, kind), lease_keys)


def _lease_change(permissions: Permissions, request: LeaseRevokeRequest | LeaseKeepAliveRequest, lease_keys: LeaseKeys) -> bool:
    return permissions.may_write_all(lease_keys(request.ID))


def _lease_time_to_live(permissions: Permissions, request: LeaseTimeToLiveRequest, lease_keys: LeaseKeys) -> bool:
    return not request.keys or permissions.may_read_all(lease_keys(request.ID))


def _update(permissions: Permissions, request: UpdateRequest, lease_keys: LeaseKeys) -> bool:
    """Each change needs both permissions for the key and its queue, because the response contains the previous values."""
    if request.lease and not permissions.may_write_all(lease_keys(request.lease)):
        return False
    keys = {request.prefix + change.key for change in request.changes}
    return all(permissions.may_read(key, key + b"!") and permissions.may_write(key, key + b"!") for key in keys)


def _each_once(lease_keys: LeaseKeys) -> LeaseKeys:
    """The puts of a transaction need the same permission for the same lease, so only the first gets its keys."""
    checked: set[int] = set()

    def unchecked_keys(lease: int) -> Keys:
        if lease in checked:
            return ()
        checked.add(lease)
        return lease_keys(lease)

    return unchecked_keys


_RULES: dict[type[Any], Callable[[Permissions, Any, LeaseKeys], bool]] = {
    RangeRequest: _range,
    PutRequest: _put,
    DeleteRangeRequest: _delete_range,
    TxnRequest: _txn,
    WatchCreateRequest: _range,
    LeaseRevokeRequest: _lease_change,
    LeaseKeepAliveRequest: _lease_change,
    LeaseTimeToLiveRequest: _lease_time_to_live,
    UpdateRequest: _update,
}
