"""Users and roles as replicated state, changed only by log entries.

    AUTH    "enabled"        present while authentication is on
            "revision"       u64, initially 1; every change adds one
            "user/" name     authpb.User, the password as a bcrypt hash
            "role/" name     authpb.Role, its permissions sorted by key and end

The rules and the order of their checks are etcd's (server/auth/store.go). Users with the role root may do everything; the role
itself need not exist. While authentication is on, neither the user root nor its role root can be removed.
"""

from base64 import b64decode
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, Protocol

from raftkv.errors import (
    AuthNotEnabledError,
    AuthOldRevisionError,
    InvalidAuthManagementError,
    InvalidAuthTokenError,
    PermissionDeniedError,
    PermissionNotGivenError,
    PermissionNotGrantedError,
    RoleAlreadyExistsError,
    RoleEmptyError,
    RoleNotFoundError,
    RoleNotGrantedError,
    RootRoleNotExistError,
    RootUserNotExistError,
    UserAlreadyExistsError,
    UserEmptyError,
    UserNotFoundError,
)
from raftkv.pb import rpc
from raftkv.pb.auth import Permission, Role, User
from raftkv.pb.command import IssueToken
from raftkv.server.state.auth.access import LeaseKeys, is_allowed
from raftkv.server.state.auth.permissions import Permissions, RoleKeys, is_range
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.storage.overlay import Overlay

ROOT = "root"
"""Name of the user that authentication requires, and of the role that allows everything."""

ENABLED_ROW, _REVISION, _USER, _ROLE = b"enabled", b"revision", b"user/", b"role/"
_FIRST_REVISION = 1


class AuthInfo(NamedTuple):
    """The user of a request, and the auth revision at which it was identified."""

    user: str
    revision: int


NODE: Final = AuthInfo("", 2**64 - 1)
"""The identity of requests that a node makes itself. No client has it, because users have names."""
ANONYMOUS: Final = AuthInfo("\0anonymous", 0)
"""The identity of a client without a user, in commands that nodes propose without one. It has a name, so that members of earlier
versions reject it, too.
"""


class TokenStore(Protocol):
    """This node's tokens, updated from the log. They are not replicated state, and no replica's result depends on them."""

    def issue(self, digest: bytes, index: int, user: str) -> None: ...
    def revoke(self, user: str) -> None: ...
    def revoke_all(self) -> None: ...


class NoTokenStore:
    """For a node without simple tokens."""

    def issue(self, digest: bytes, index: int, user: str) -> None: ...
    def revoke(self, user: str) -> None: ...
    def revoke_all(self) -> None: ...


class AuthStore:
    """Users, roles, and whether authentication is on. Call `load` before anything else, and again after a snapshot was
    installed.
    """

    def __init__(self, state: Overlay, lease_keys: LeaseKeys) -> None:
        self._state = state
        self._lease_keys = lease_keys
        self.tokens: TokenStore = NoTokenStore()
        self.enabled = False
        self.revision = _FIRST_REVISION
        self.users: dict[str, User] = {}
        """By name. Read-only."""
        self.roles: dict[str, Role] = {}
        """By name. Read-only."""
        self.changed: Callable[[], None] = lambda: None
        """Called after every change, so that open streams are authorized again."""
        self._permissions: dict[str, Permissions] = {}
        """Cache of the users' permissions since the last change."""
        self._role_keys: dict[str, RoleKeys] = {}
        """For each role."""
        self._users_by_role: dict[str, set[str]] = {}
        """Without empty sets."""
        self._identities: dict[str, int] = {}
        """The auth revision at which each user was added or given a password, or at which this process loaded that change."""

    def load(self) -> None:
        """Loads users and roles from the table. Revokes all tokens, because a snapshot skips the entries that may have revoked them.
        Open streams continue if their user still has the same password.
        """
        earlier = self.users
        row = self._state.get(Table.AUTH, _REVISION)
        self.revision = _FIRST_REVISION if row is None else int.from_bytes(row, "big")
        self.enabled = self._state.get(Table.AUTH, ENABLED_ROW) is not None
        users = [User.FromString(row) for _, row in self._state.scan(Table.AUTH, _USER, b"user0")]
        self.users = {user.name.decode(): user for user in users}
        roles = [Role.FromString(row) for _, row in self._state.scan(Table.AUTH, _ROLE, b"role0")]
        self.roles = {role.name.decode(): role for role in roles}
        self._role_keys = {name: RoleKeys(role.keyPermission) for name, role in self.roles.items()}
        self._permissions = {}
        self._users_by_role = {}
        for name, user in self.users.items():
            for role in user.roles:
                self._users_by_role.setdefault(role, set()).add(name)
        self._identities = {
            name: self._identities[name] if name in earlier and earlier[name].password == user.password else self.revision
            for name, user in self.users.items()
        }
        self.tokens.revoke_all()
        self.changed()

    # --- authorization ------------------------------------------------------------------------------------------------

    def check(self, auth_info: AuthInfo | None, request: Any) -> None:
        """Authorizes a request as the client sent it.

        Raises:
            UserEmptyError: the request has no user.
            AuthOldRevisionError: users or roles have changed since the user was identified.
            PermissionDeniedError: the user is deleted, or lacks a permission.
        """
        if self.enabled and not is_allowed(self.permissions(auth_info), request, self._lease_keys):
            raise PermissionDeniedError

    def check_user(self, auth_info: AuthInfo | None) -> None:
        """Requires any user. Raises as `check` does."""
        if self.enabled:
            self.permissions(auth_info)

    def check_root(self, auth_info: AuthInfo | None) -> None:
        """Requires the role root. As in etcd the current roles count, whatever the auth revision: otherwise an administrator's
        change would make its next one fail.
        """
        if not self.enabled:
            return
        if auth_info is None or not auth_info.user:
            raise UserEmptyError
        if not self._permissions_of(auth_info.user).is_root:
            raise PermissionDeniedError

    def permissions(self, auth_info: AuthInfo | None) -> Permissions:
        """Returns the permissions of a user. Raises as `check` does."""
        if auth_info is None or not auth_info.user:
            raise UserEmptyError
        if auth_info.revision < self.revision:
            raise AuthOldRevisionError
        return self._permissions_of(auth_info.user)

    def valid_permissions(self, user: str, revision: int) -> Permissions | None:
        """As `permissions`, with None in place of an error."""
        return self._permissions_of(user) if revision >= self.revision and user in self.users else None

    def _permissions_of(self, name: str) -> Permissions:
        found = self._permissions.get(name)
        return self._collect(name) if found is None else found

    def _collect(self, name: str) -> Permissions:
        user = self.users.get(name)
        if user is None:
            raise PermissionDeniedError
        roles = [self._role_keys[role] for role in user.roles if role in self._role_keys]
        permissions = self._permissions[name] = Permissions(roles, is_root=ROOT in user.roles)
        return permissions

    def refresh(self, auth_info: AuthInfo) -> AuthInfo:
        """Renews the identity of a user with an open stream: the token may expire meanwhile, the identity does not.

        Raises:
            InvalidAuthTokenError: the user is deleted, or its password has changed.
        """
        if auth_info.user not in self.users or self._identities[auth_info.user] > auth_info.revision:
            raise InvalidAuthTokenError
        return AuthInfo(auth_info.user, self.revision)

    def user(self, name: str) -> User:
        """Raises UserNotFoundError."""
        user = self.users.get(name)
        if user is None:
            raise UserNotFoundError
        return user

    def role(self, name: str) -> Role:
        """Raises RoleNotFoundError."""
        role = self.roles.get(name)
        if role is None:
            raise RoleNotFoundError
        return role

    # --- on and off ---------------------------------------------------------------------------------------------------

    def enable(self, _request: rpc.AuthEnableRequest) -> rpc.AuthEnableResponse:
        """Turns authentication on. As in etcd the auth revision stays the same, because no user or role changes."""
        if not self.enabled:
            root = self.users.get(ROOT)
            if root is None:
                raise RootUserNotExistError
            if ROOT not in root.roles:
                raise RootRoleNotExistError
            self._state.put(Table.AUTH, ENABLED_ROW, b"")
            self.enabled = True
            self.changed()
        return rpc.AuthEnableResponse()

    def disable(self, _request: rpc.AuthDisableRequest) -> rpc.AuthDisableResponse:
        """Turns authentication off and revokes all tokens."""
        if self.enabled:
            self._state.delete(Table.AUTH, ENABLED_ROW)
            self.enabled = False
            self.tokens.revoke_all()
            self._changed()
        return rpc.AuthDisableResponse()

    def issue_token(self, request: IssueToken, index: int) -> rpc.AuthenticateResponse:
        """Issues a token, if users and roles have not changed since the password was checked. The response has the token's
        public half.
        """
        if not self.enabled:
            raise AuthNotEnabledError
        if request.auth_revision != self.revision or request.user not in self.users:
            raise AuthOldRevisionError
        self.tokens.issue(request.digest, index, request.user)
        return rpc.AuthenticateResponse(token=str(index))

    # --- users --------------------------------------------------------------------------------------------------------

    def user_add(self, request: rpc.AuthUserAddRequest) -> rpc.AuthUserAddResponse:
        if not request.name:
            raise UserEmptyError
        if request.name in self.users:
            raise UserAlreadyExistsError
        user = User(name=request.name.encode())
        user.options.CopyFrom(request.options)
        if not request.options.no_password:
            user.password = b64decode(request.hashedPassword)
        self._put_user(user)
        self._changed(identity=request.name)
        return rpc.AuthUserAddResponse()

    def user_delete(self, request: rpc.AuthUserDeleteRequest) -> rpc.AuthUserDeleteResponse:
        if self.enabled and request.name == ROOT:
            raise InvalidAuthManagementError
        for role in self.user(request.name).roles:
            self._unlink(role, request.name)
        del self.users[request.name]
        self._state.delete(Table.AUTH, _USER + request.name.encode())
        self.tokens.revoke(request.name)
        self._changed(identity=request.name)
        return rpc.AuthUserDeleteResponse()

    def user_change_password(self, request: rpc.AuthUserChangePasswordRequest) -> rpc.AuthUserChangePasswordResponse:
        user = self.user(request.name)
        if not user.options.no_password:
            user.password = b64decode(request.hashedPassword)
            self._put_user(user)
        self.tokens.revoke(request.name)
        self._changed(identity=request.name)
        return rpc.AuthUserChangePasswordResponse()

    def user_grant_role(self, request: rpc.AuthUserGrantRoleRequest) -> rpc.AuthUserGrantRoleResponse:
        user = self.user(request.user)
        if request.role != ROOT:
            self.role(request.role)
        if request.role not in user.roles:
            user.roles[:] = sorted([*user.roles, request.role])
            self._users_by_role.setdefault(request.role, set()).add(request.user)
            self._put_user(user)
            self._changed()
        return rpc.AuthUserGrantRoleResponse()

    def user_revoke_role(self, request: rpc.AuthUserRevokeRoleRequest) -> rpc.AuthUserRevokeRoleResponse:
        if self.enabled and (request.name, request.role) == (ROOT, ROOT):
            raise InvalidAuthManagementError
        user = self.user(request.name)
        if request.role not in user.roles:
            raise RoleNotGrantedError
        self._unlink(request.role, request.name)
        user.roles.remove(request.role)
        self._put_user(user)
        self._changed()
        return rpc.AuthUserRevokeRoleResponse()

    # --- roles --------------------------------------------------------------------------------------------------------

    def role_add(self, request: rpc.AuthRoleAddRequest) -> rpc.AuthRoleAddResponse:
        if not request.name:
            raise RoleEmptyError
        if request.name in self.roles:
            raise RoleAlreadyExistsError
        self._put_role(Role(name=request.name.encode()))
        self._changed()
        return rpc.AuthRoleAddResponse()

    def delete_role(self, request: rpc.AuthRoleDeleteRequest) -> SlicedWork[rpc.AuthRoleDeleteResponse]:
        """Changes copies of the role's users in slices. The last slice makes all changes visible."""
        if self.enabled and request.role == ROOT:
            raise InvalidAuthManagementError
        self.role(request.role)
        users: dict[str, User] = {}
        rows: Rows = {_ROLE + request.role.encode(): None}
        size = 0
        for name in sorted(self._users_by_role.get(request.role, ())):
            user = users[name] = User()
            user.CopyFrom(self.users[name])
            user.roles.remove(request.role)
            row = user.SerializeToString(deterministic=True)
            rows[_USER + user.name] = row
            size += len(name) + len(row)
            if len(users) % SLICE_ROWS == 0:
                yield
        del self.roles[request.role], self._role_keys[request.role]
        self._users_by_role.pop(request.role, None)
        self.users.update(users)
        self._state.adopt({Table.AUTH: rows}, size)
        self._changed()
        return rpc.AuthRoleDeleteResponse()

    def role_grant_permission(self, request: rpc.AuthRoleGrantPermissionRequest) -> rpc.AuthRoleGrantPermissionResponse:
        if not request.HasField("perm"):
            raise PermissionNotGivenError
        given = request.perm
        if not is_range(given.key, given.range_end):
            raise InvalidAuthManagementError
        role = self.role(request.name)
        others = _without(role, given.key, given.range_end)
        del role.keyPermission[:]
        role.keyPermission.extend(sorted([*others, given], key=_by_range))
        self._put_role(role)
        self._changed()
        return rpc.AuthRoleGrantPermissionResponse()

    def role_revoke_permission(self, request: rpc.AuthRoleRevokePermissionRequest) -> rpc.AuthRoleRevokePermissionResponse:
        role = self.role(request.role)
        others = _without(role, request.key, request.range_end)
        if len(others) == len(role.keyPermission):
            raise PermissionNotGrantedError
        del role.keyPermission[:]
        role.keyPermission.extend(others)
        self._put_role(role)
        self._changed()
        return rpc.AuthRoleRevokePermissionResponse()

    # --- rows ---------------------------------------------------------------------------------------------------------

    def _put_user(self, user: User) -> None:
        self.users[user.name.decode()] = user
        self._state.put(Table.AUTH, _USER + user.name, user.SerializeToString(deterministic=True))

    def _unlink(self, role: str, user: str) -> None:
        self._users_by_role[role].remove(user)
        if not self._users_by_role[role]:
            del self._users_by_role[role]

    def _put_role(self, role: Role) -> None:
        self.roles[role.name.decode()] = role
        self._role_keys[role.name.decode()] = RoleKeys(role.keyPermission)
        self._state.put(Table.AUTH, _ROLE + role.name, role.SerializeToString(deterministic=True))

    def _changed(self, identity: str = "") -> None:
        """Increments the auth revision, so that clients authenticate again, and clears the cache of permissions."""
        self.revision += 1
        if identity in self.users:
            self._identities[identity] = self.revision
        else:
            self._identities.pop(identity, None)
        self._state.put(Table.AUTH, _REVISION, self.revision.to_bytes(8, "big"))
        self._permissions = {}
        self.changed()


def _without(role: Role, key: bytes, range_end: bytes) -> list[Permission]:
    """Returns copies of the role's permissions except the one for this range."""
    kept = [grant for grant in role.keyPermission if (grant.key, grant.range_end) != (key, range_end)]
    return [_copy(grant) for grant in kept]


def _copy(grant: Permission) -> Permission:
    copied = Permission()
    copied.CopyFrom(grant)
    return copied


def _by_range(grant: Permission) -> tuple[bytes, bytes]:
    return grant.key, grant.range_end


def sorted_names(of: Iterable[str]) -> list[str]:
    """Returns the names in byte order, as etcd does."""
    return sorted(of, key=str.encode)
