"""`raftkv role`."""

from typing import Literal

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.auth import ChangeDone, NameList, RolePermissions, span
from raftkv_cli.options.parameter_types import BYTES

Access = Literal["read", "write", "readwrite"]


@click.group("role", cls=Group)
def role() -> None:
    """Manage roles and their permissions."""


@role.command("add", examples="raftkv role add readers")
@click.argument("name")
@with_cli_context
def add(cli: CliContext, /, *, name: str) -> None:
    """Add a role without permissions."""
    cli.show(ChangeDone(f"Role {name} created".encode(), cli.call(lambda client: client.role_add(name))))


@role.command("delete", examples="raftkv role delete readers")
@click.argument("name")
@with_cli_context
def delete(cli: CliContext, /, *, name: str) -> None:
    """Delete a role, and revoke it from all users."""
    cli.show(ChangeDone(f"Role {name} deleted".encode(), cli.call(lambda client: client.role_delete(name))))


@role.command("get", examples="raftkv role get readers")
@click.argument("name")
@with_cli_context
def get(cli: CliContext, /, *, name: str) -> None:
    """Show the permissions of a role."""
    cli.show(RolePermissions(name, cli.call(lambda client: client.role_get(name))))


@role.command("list", examples="raftkv role list")
@with_cli_context
def list_roles(cli: CliContext, /) -> None:
    """List all roles."""
    cli.show(NameList(cli.call(lambda client: client.roles())))


@role.command(
    "grant-permission",
    examples="""
    raftkv role grant-permission readers read /jobs/ --prefix
    raftkv role grant-permission workers readwrite /jobs/7 /jobs/8
    """,
)
@click.argument("name")
@click.argument("permission", metavar="PERMISSION", type=click.Choice(("read", "write", "readwrite"), case_sensitive=False))
@click.argument("key", type=BYTES)
@click.argument("end_key", type=BYTES, required=False)
@click.option("--prefix", is_flag=True, help="Grant all keys that start with KEY.")
@click.option("--from-key", is_flag=True, help="Grant all keys from KEY on.")
@with_cli_context
def grant_permission(
    cli: CliContext, /, *, name: str, permission: Access, key: bytes, end_key: bytes | None, prefix: bool, from_key: bool
) -> None:
    """Grant a role read, write or readwrite permission for a key, or the keys from KEY to END_KEY, exclusive."""
    first, end = _range(key, end_key, prefix=prefix, from_key=from_key)
    response = cli.call(lambda client: client.role_grant_permission(name, permission, first, end or None))
    cli.show(ChangeDone(f"Role {name} updated".encode(), response))


@role.command(
    "revoke-permission",
    examples="raftkv role revoke-permission readers /jobs/ --prefix",
)
@click.argument("name")
@click.argument("key", type=BYTES)
@click.argument("end_key", type=BYTES, required=False)
@click.option("--prefix", is_flag=True, help="Revoke a permission that was granted with --prefix.")
@click.option("--from-key", is_flag=True, help="Revoke a permission that was granted with --from-key.")
@with_cli_context
def revoke_permission(
    cli: CliContext, /, *, name: str, key: bytes, end_key: bytes | None, prefix: bool, from_key: bool
) -> None:
    """Revoke the permission of a role for exactly this key or range."""
    first, end = _range(key, end_key, prefix=prefix, from_key=from_key)
    response = cli.call(lambda client: client.role_revoke_permission(name, first, end or None))
    what = b"range " + span(key, end) if end else b"key " + key
    cli.show(ChangeDone(b"Permission of %s is revoked from role %s" % (what, name.encode()), response))


def _range(key: bytes, end_key: bytes | None, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    if prefix and from_key:
        raise click.UsageError("--from-key and --prefix flags are mutually exclusive")
    if (prefix or from_key) and end_key is not None:
        raise click.UsageError(f"unexpected endkey argument with --{'prefix' if prefix else 'from-key'} flag")
    from raftkv.client.request import key_range

    return key_range(key, end_key, prefix=prefix, from_key=from_key)
