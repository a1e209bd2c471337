"""The commands of the replicated log: a row for each field of the oneof `body` in command.Command.

A new command needs its field in proto/raftkv/command.proto, and its row here. The row has everything that the state machine must
know: which method applies the command, which users may have it applied, which alarms and quotas stop it, and the response that a retry gets.

An encoded command is a small head (proposer, proposal, request id, user) followed by the client's own bytes as the field's value.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from google.protobuf.message import Message

from raftkv._net.wire import bytes_field
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.pb.quota import RemoveQuotaResponse, SetQuotaResponse
from raftkv.pb.rendezvous import RendezvousResponse
from raftkv.pb.update import UpdateResponse
from raftkv.server.encoding.tags import tag
from raftkv.server.state.mvcc import SlicedWork
from raftkv.server.state.mvcc.checks import contains_put
from raftkv.server.state.parts import Result, StateParts


class CommandPermission(Enum):
    """The permission that a command needs while authentication is on (raftkv.server.state.authorization)."""

    KEYS = "keys"
    """Users with permissions for all keys that the request reads and writes."""
    JOB = "job"
    """Users that may write all keys of the job."""
    USER = "user"
    """Any user."""
    ROOT = "root"
    """Users with the role root."""
    NODE = "node"
    """Nodes of the cluster, and users with the role root."""
    INTERNAL = "internal"
    """As NODE; a command without a user is the node's own, so one for a client needs a user or ANONYMOUS. Any user may list alarms."""


@dataclass(frozen=True, slots=True)
class CommandType:
    """One row."""

    name: str
    """The field in command.Command."""
    tag: bytes
    """The field's encoded tag."""
    permission: CommandPermission
    apply: Callable[[StateParts, Any], Result | SlicedWork[Result]]
    response: tuple[int, type[Message]] | None
    """The response that is recorded for retries, and its number in the rows of REQUESTS; numbers are never used again."""
    writes: bool
    """Whether the alarm CORRUPT stops the command."""
    needs_space: Callable[[Any], bool] | None
    """Whether the alarm NOSPACE stops a request; None: it stops none."""
    limited: bool
    """Whether quotas of keys and bytes may refuse the command. What others change is counted only."""


COMMANDS: dict[str, CommandType] = {}
"""All rows, by name."""


def _command(
    name: str,
    permission: CommandPermission,
    apply: Callable[[StateParts, Any], Result | SlicedWork[Result]],
    response: tuple[int, type[Message]] | None = None,
    *,
    writes: bool = False,
    needs_space: Callable[[Any], bool] | None = None,
    limited: bool = False,
) -> CommandType:
    row = COMMANDS[name] = CommandType(name, tag(Command, name), permission, apply, response, writes, needs_space, limited)
    return row


def _always(_request: Any) -> bool:
    return True


KEYS, JOB, USER, ROOT, NODE, INTERNAL = CommandPermission

# --- keys and leases --------------------------------------------------------------------------------------------------

PUT = _command(
    "put",
    KEYS,
    lambda state, request: state.store.put(request),
    (3, rpc.PutResponse),
    writes=True,
    needs_space=_always,
    limited=True,
)
DELETE_RANGE = _command(
    "delete_range",
    KEYS,
    lambda state, request: state.store.delete_range(request, state.response_data),
    (4, rpc.DeleteRangeResponse),
    writes=True,
)
TXN = _command(
    "txn",
    KEYS,
    lambda state, request: state.txn(request),
    (5, rpc.TxnResponse),
    writes=True,
    needs_space=contains_put,
    limited=True,
)
CLAIM = _command(
    "claim",
    KEYS,
    lambda state, request: state.claim(request),
    TXN.response,
    writes=True,
    needs_space=contains_put,
    limited=True,
)
UPDATE = _command(
    "update",
    KEYS,
    lambda state, request: state.updates.apply(request, state.response_data),
    (43, UpdateResponse),
    writes=True,
    needs_space=_always,
    limited=True,
)
UPDATE_2 = _command(
    "update_2",
    KEYS,
    lambda state, request: state.updates.apply(request, state.response_data, counts_deletes=True),
    UPDATE.response,
    writes=True,
    needs_space=_always,
    limited=True,
)
COMPACT = _command(
    "compact", NODE, lambda state, request: state.store.compact(request), (6, rpc.CompactionResponse), writes=True
)
LEASE_GRANT = _command(
    "lease_grant",
    USER,
    lambda state, request: state.leases.grant(request),
    (8, rpc.LeaseGrantResponse),
    writes=True,
    needs_space=_always,
)
LEASE_REVOKE = _command(
    "lease_revoke", KEYS, lambda state, request: state.revoke_lease(request), (9, rpc.LeaseRevokeResponse), writes=True
)
EXPIRE_LEASES = _command("expire_leases", INTERNAL, lambda state, request: state.expire_leases(request), writes=True)
CHECKPOINT_LEASES = _command(
    "checkpoint_leases", INTERNAL, lambda state, request: state.leases.checkpoint(request, state.entry_term)
)

# --- training jobs ----------------------------------------------------------------------------------------------------

RENDEZVOUS = _command(
    "rendezvous", JOB, lambda state, request: state.rendezvous.apply(request), (44, RendezvousResponse), writes=True
)
REJOIN = _command("rejoin", JOB, lambda state, request: state.rendezvous.rejoin(request), writes=True)
NODE_REPORTS = _command("node_reports", JOB, lambda state, request: state.rendezvous.apply_reports(request), writes=True)
RENDEZVOUS_TIMEOUTS = _command(
    "rendezvous_timeouts", INTERNAL, lambda state, request: state.rendezvous.time_out(request, state.entry_term)
)
for _suffix in ("", "_2", "_3", "_4", "_5", "_6", "_7", "_8"):  # in the logs of earlier releases
    _command(f"set_job_rules{_suffix}", INTERNAL, lambda state, request: state.rendezvous.set_rules(request))
SET_JOB_RULES_9 = _command("set_job_rules_9", INTERNAL, lambda state, request: state.rendezvous.set_rules(request))
FORM_QUORUM = _command(
    "form_quorum", INTERNAL, lambda state, request: state.lighthouses.form(request, state.entry_term), writes=True
)

# --- the cluster ------------------------------------------------------------------------------------------------------

ALARM = _command("alarm", INTERNAL, lambda state, request: state.apply_alarm(request), (7, rpc.AlarmResponse))
SET_MEMBER = _command("set_member", INTERNAL, lambda state, request: state.publish_member(request))
CHANGE_MEMBER = _command("change_member", INTERNAL, lambda state, request: state.change_member(request))
SET_CLUSTER_VERSION = _command("set_cluster_version", INTERNAL, lambda state, request: state.set_cluster_version(request))
LIMIT_RECORDED_RESPONSES = _command(
    "limit_recorded_responses", INTERNAL, lambda state, request: state.limit_recorded_responses(request)
)
DROP_RECORDED_RESPONSES = _command(
    "drop_recorded_responses", INTERNAL, lambda state, request: state.drop_recorded_responses(request)
)
HONOR_ACKNOWLEDGEMENTS = _command("honor_acknowledgements", INTERNAL, lambda state, _: state.honor_acknowledgements())
FINISH_RESTORE = _command("finish_restore", INTERNAL, lambda state, request: state.finish_restore(request))
SET_DOWNGRADE = _command("set_downgrade", INTERNAL, lambda state, request: state.set_downgrade(request))

# --- users, roles and quotas ------------------------------------------------------------------------------------------


def _auth_command(name: str, apply: Callable[[StateParts, Any], Any], number: int, response: type[Message]) -> CommandType:
    """A change of users and roles: the response's header has the store's revision, as all others have it."""

    def apply_with_revision(state: StateParts, request: Any) -> Result:
        changed = apply(state, request)
        changed.header.revision = state.store.revision
        return changed, ()

    return _command(name, ROOT, apply_with_revision, (number, response))


AUTH_ENABLE = _auth_command("auth_enable", lambda state, request: state.auth.enable(request), 32, rpc.AuthEnableResponse)
AUTH_DISABLE = _auth_command("auth_disable", lambda state, request: state.auth.disable(request), 33, rpc.AuthDisableResponse)
USER_ADD = _auth_command("user_add", lambda state, request: state.auth.user_add(request), 34, rpc.AuthUserAddResponse)
USER_DELETE = _auth_command(
    "user_delete", lambda state, request: state.auth.user_delete(request), 35, rpc.AuthUserDeleteResponse
)
USER_CHANGE_PASSWORD = _auth_command(
    "user_change_password",
    lambda state, request: state.auth.user_change_password(request),
    36,
    rpc.AuthUserChangePasswordResponse,
)
USER_GRANT_ROLE = _auth_command(
    "user_grant_role", lambda state, request: state.auth.user_grant_role(request), 37, rpc.AuthUserGrantRoleResponse
)
USER_REVOKE_ROLE = _auth_command(
    "user_revoke_role", lambda state, request: state.auth.user_revoke_role(request), 38, rpc.AuthUserRevokeRoleResponse
)
ROLE_ADD = _auth_command("role_add", lambda state, request: state.auth.role_add(request), 39, rpc.AuthRoleAddResponse)
ROLE_DELETE = _command("role_delete", ROOT, lambda state, request: state.delete_role(request), (40, rpc.AuthRoleDeleteResponse))
ROLE_GRANT_PERMISSION = _auth_command(
    "role_grant_permission",
    lambda state, request: state.auth.role_grant_permission(request),
    41,
    rpc.AuthRoleGrantPermissionResponse,
)
ROLE_REVOKE_PERMISSION = _auth_command(
    "role_revoke_permission",
    lambda state, request: state.auth.role_revoke_permission(request),
    42,
    rpc.AuthRoleRevokePermissionResponse,
)
ISSUE_TOKEN = _command("issue_token", INTERNAL, lambda state, request: state.issue_token(request))
SET_QUOTA = _command("set_quota", ROOT, lambda state, request: state.set_quota(request), (45, SetQuotaResponse))
REMOVE_QUOTA = _command("remove_quota", ROOT, lambda state, request: state.quotas.remove(request), (46, RemoveQuotaResponse))

RECORDED_RESPONSES: Mapping[int, type[Message]] = {
    row.response[0]: row.response[1] for row in COMMANDS.values() if row.response is not None
}
"""The response types that are recorded for retries, by their number in the rows of REQUESTS."""


def body(command: CommandType, message: bytes) -> bytes:
    """An encoded request as the body of a command; the head is added when it is proposed."""
    return bytes_field(command.tag, message)
