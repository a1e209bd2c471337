"""Copies users and roles. etcd does not return passwords or their hashes, so each user gets the password that the operator provides,
or none until `raftkv user passwd` sets one.
"""

import secrets
from collections.abc import Mapping
from contextlib import suppress

from raftkv.client import Client
from raftkv.client.admin_methods import USER_ADD
from raftkv.errors import RoleAlreadyExistsError, UserAlreadyExistsError
from raftkv.pb import rpc
from raftkv.pb.auth import Permission

_ACCESS = {Permission.READ: "read", Permission.WRITE: "write", Permission.READWRITE: "readwrite"}


async def copy_users_and_roles(source: Client, target: Client, passwords: Mapping[str, str]) -> list[str]:
    """Copies all roles and users; returns the users that `passwords` lacks."""
    for role in (await source.roles()).roles:
        with suppress(RoleAlreadyExistsError):  # copied by an earlier run, or built in, as root is
            await target.role_add(role)
        for permission in (await source.role_get(role)).perm:
            access = _ACCESS[permission.permType]
            await target.role_grant_permission(role, access, permission.key, permission.range_end or None)  # type: ignore[arg-type]  # one of three words
    without: list[str] = []
    for user in (await source.users()).users:
        await _add_user(target, user, passwords.get(user))
        for role in (await source.user_get(user)).roles:
            await target.user_grant_role(user, role)
        if user not in passwords:
            without.append(user)
    return without


async def _add_user(target: Client, name: str, password: str | None) -> None:
    # A user with the option no_password could never get one. For "!" raftkv stores no password; etcd stores the random one.
    request = rpc.AuthUserAddRequest(
        name=name, password=password or secrets.token_hex(24), hashedPassword="" if password else "!"
    )
    try:
        await target.call(USER_ADD, request)
    except UserAlreadyExistsError:
        if password:
            await target.user_change_password(name, password)
