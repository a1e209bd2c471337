"""A plain model of which user may do what after each log entry. It shares no code with the server's authorization."""

from base64 import b64decode
from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, NamedTuple

from raftkv.pb.auth import Permission
from raftkv.pb.command import Command

ROOT = "root"
READ, WRITE = "read", "write"
_RIGHTS = {Permission.READ: {READ}, Permission.WRITE: {WRITE}, Permission.READWRITE: {READ, WRITE}}

Need = tuple[str, bytes]
"""A right, and a key for which a request needs it. A folder stands for all its keys, because no permission has only some of them."""


class Login(NamedTuple):
    """A token and its user; both empty for an anonymous client."""

    user: str = ""
    token: str = ""

    @property
    def issued_at(self) -> int:
        """The index of the log entry that issued the token."""
        return int(self.token.partition(".")[2] or 0)


@dataclass(slots=True)
class _User:
    password_hash: bytes
    since: int
    """The index at which the user got its password."""
    roles: set[str] = field(default_factory=set)


@dataclass(slots=True)
class AccessModel:
    """Users and roles at one index."""

    enabled: bool = False
    users: dict[str, _User] = field(default_factory=dict)
    roles: dict[str, dict[tuple[bytes, bytes], set[str]]] = field(default_factory=dict)
    """The rights of each role, by key and range_end."""

    def allows(self, login: Login, needs: Iterable[Need]) -> bool:
        """Whether a request with these needs must be accepted."""
        if not self.enabled:
            return True
        user = self.users.get(login.user)
        if user is None or user.since > login.issued_at:
            return False
        return ROOT in user.roles or all(self._has_right(user, right, key) for right, key in needs)

    def _has_right(self, user: _User, right: str, key: bytes) -> bool:
        return any(
            right in rights and (key == first or first < key < range_end)
            for role in user.roles
            for (first, range_end), rights in self.roles[role].items()
        )

    def has_password(self, name: str, password: str) -> bool:
        """Whether the user exists with that password, as SimPasswords hashes it."""
        return name in self.users and self.users[name].password_hash == sha256(password.encode()).digest()

    def after(self, command: Command, index: int) -> AccessModel:
        """Returns the model after a committed command. The workload never changes the user root once it has its role."""
        kind = command.WhichOneof("body") or ""
        if not kind.startswith(("auth_", "user_", "role_")) or (self.enabled and command.user != ROOT):
            return self
        changed = deepcopy(self)
        if kind.startswith("auth_"):
            changed.enabled = kind == "auth_enable" and ROOT in self.users and ROOT in self.users[ROOT].roles
        elif kind.startswith("user_"):
            changed._change_user(kind, getattr(command, kind), index)
        else:
            changed._change_role(kind, getattr(command, kind))
        return changed

    def _change_user(self, kind: str, request: Any, index: int) -> None:
        name = request.user if kind == "user_grant_role" else request.name
        user = self.users.get(name)
        if user is None:
            if kind == "user_add":
                self.users[name] = _User(b64decode(request.hashedPassword), index)
        elif kind == "user_delete":
            del self.users[name]
        elif kind == "user_change_password":
            user.password_hash, user.since = b64decode(request.hashedPassword), index
        elif kind == "user_grant_role" and request.role in {ROOT, *self.roles}:
            user.roles.add(request.role)
        elif kind == "user_revoke_role":
            user.roles.discard(request.role)

    def _change_role(self, kind: str, request: Any) -> None:
        if kind == "role_add":
            self.roles.setdefault(request.name, {})
        elif kind == "role_grant_permission" and request.name in self.roles:
            self.roles[request.name][request.perm.key, request.perm.range_end] = _RIGHTS[request.perm.permType]
        elif kind == "role_revoke_permission":
            self.roles.get(request.role, {}).pop((request.key, request.range_end), None)
        elif kind == "role_delete":
            self.roles.pop(request.role, None)
            for user in self.users.values():
                user.roles.discard(request.role)
