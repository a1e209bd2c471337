"""A state machine with users, for short tests."""

from collections.abc import Sequence
from typing import Any

from raftkv.pb import rpc
from raftkv.pb.auth import Permission, UserAddOptions
from raftkv.server.state import ApplyResult
from raftkv.server.state.auth.permissions import Permissions, RoleKeys
from raftkv.server.state.auth.store import AuthInfo
from tests.server.state.commands import Machine

ROOT = "root"


class AuthMachine(Machine):
    """Applies commands as a user."""

    def do(self, auth_info: AuthInfo | None = None, request_id: tuple[bytes, int] | None = None, **body: Any) -> ApplyResult:
        """Applies a command as this user; an empty name means no user."""
        identity = {} if auth_info is None else {"user": auth_info.user, "auth_revision": auth_info.revision}
        return self.apply(request_id=request_id, **identity, **body)

    def as_(self, user: str) -> AuthInfo:
        """The user at the current auth revision."""
        return AuthInfo(user, self.machine.auth.revision)

    def user(self, name: str, *roles: str) -> None:
        """Adds a user with roles."""
        root = self.as_(ROOT)
        self.must(root, user_add=rpc.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True)))
        for role in roles:
            self.must(root, user_grant_role=rpc.AuthUserGrantRoleRequest(user=name, role=role))

    def role(self, name: str, *grants: Permission) -> None:
        """Adds a role with permissions."""
        root = self.as_(ROOT)
        self.must(root, role_add=rpc.AuthRoleAddRequest(name=name))
        for grant in grants:
            self.must(root, role_grant_permission=rpc.AuthRoleGrantPermissionRequest(name=name, perm=grant))

    def enable(self) -> None:
        """Enables authentication with a user root."""
        if ROOT not in self.machine.auth.users:
            self.user(ROOT, ROOT)
        self.must(self.as_(ROOT), auth_enable=rpc.AuthEnableRequest())

    def must(self, auth_info: AuthInfo | None = None, **body: Any) -> ApplyResult:
        """As `do`, for commands that must succeed."""
        outcome = self.do(auth_info, **body)
        assert outcome.error is None, outcome.error
        return outcome


def grant(kind: Permission.Type, key: bytes, range_end: bytes = b"") -> Permission:
    """A permission."""
    return Permission(permType=kind, key=key, range_end=range_end)


def permissions_of(grants: Sequence[Permission]) -> Permissions:
    """The permissions of a user with two roles, which have every second grant."""
    return Permissions([RoleKeys(grants[::2]), RoleKeys(grants[1::2])])


def cluster_of_three_users() -> AuthMachine:
    """Users: root; rw, with read and write permission for [k, m); nobody, without permissions. Authentication is enabled."""
    machine = AuthMachine()
    machine.role("rw", grant(Permission.READWRITE, b"k", b"m"))
    machine.user("rw", "rw")
    machine.user("nobody")
    machine.enable()
    return machine
