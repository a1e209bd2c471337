"""`raftkv user`."""

from typing import TYPE_CHECKING, Any

import click

from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.auth import ChangeDone, NameList, RolePermissions, UserRoles
from raftkv_cli.options import password as passwords

if TYPE_CHECKING:
    from raftkv.client import Client

INTERACTIVE: dict[str, Any] = {
    "default": True,
    "help": "Prompt twice for the password, or read it from the next line of stdin.  [default: prompt]",
}


@click.group("user", cls=Group)
def user() -> None:
    """Manage users and their roles."""


@user.command(
    "add",
    examples="""
    raftkv user add alice
    raftkv user add alice:secret
    raftkv user add host7 --no-password
    """,
)
@click.argument("name", metavar="NAME[:PASSWORD]")
@click.option("--interactive/--no-interactive", **INTERACTIVE)
@click.option("--new-user-password", help="Password of the new user.")
@click.option(
    "--no-password", is_flag=True, help="Create a user without a password, for authentication with a client certificate only."
)
@with_cli_context
def add(cli: CliContext, /, *, name: str, interactive: bool, new_user_password: str | None, no_password: bool) -> None:
    """Add a user."""
    name, password = _new_user(name, new_user_password, no_password=no_password, interactive=interactive)
    response = cli.call(lambda client: client.user_add(name, password))
    cli.show(ChangeDone(f"User {name} created".encode(), response))


@user.command("delete", examples="raftkv user delete alice")
@click.argument("name")
@with_cli_context
def delete(cli: CliContext, /, *, name: str) -> None:
    """Delete a user."""
    response = cli.call(lambda client: client.user_delete(name))
    cli.show(ChangeDone(f"User {name} deleted".encode(), response))


@user.command(
    "get",
    examples="""
    raftkv user get alice
    raftkv user get alice --detail
    """,
)
@click.argument("name")
@click.option("--detail", is_flag=True, help="Show the permissions of each role.")
@with_cli_context
def get(cli: CliContext, /, *, name: str, detail: bool) -> None:
    """Show the roles of a user."""
    found, roles = cli.call(lambda client: _user(client, name, detail=detail))
    if not detail:
        cli.show(UserRoles(name, found))
        return
    cli.write(f"User: {name}\n".encode())
    for role in roles:
        cli.write(b"\n")
        cli.show(role)


@user.command("list", examples="raftkv user list")
@with_cli_context
def list_users(cli: CliContext, /) -> None:
    """List all users."""
    cli.show(NameList(cli.call(lambda client: client.users())))


@user.command("passwd", examples="raftkv user passwd alice")
@click.argument("name")
@click.option("--interactive/--no-interactive", **INTERACTIVE)
@with_cli_context
def passwd(cli: CliContext, /, *, name: str, interactive: bool) -> None:
    """Change the password of a user."""
    password = passwords.prompt_new_password(name) if interactive else passwords.read_stdin_line()
    response = cli.call(lambda client: client.user_change_password(name, password))
    cli.show(ChangeDone(b"Password updated", response))


@user.command("grant-role", examples="raftkv user grant-role alice readers")
@click.argument("name")
@click.argument("role")
@with_cli_context
def grant_role(cli: CliContext, /, *, name: str, role: str) -> None:
    """Grant a role to a user."""
    response = cli.call(lambda client: client.user_grant_role(name, role))
    cli.show(ChangeDone(f"Role {role} is granted to user {name}".encode(), response))


@user.command("revoke-role", examples="raftkv user revoke-role alice readers")
@click.argument("name")
@click.argument("role")
@with_cli_context
def revoke_role(cli: CliContext, /, *, name: str, role: str) -> None:
    """Revoke a role from a user."""
    response = cli.call(lambda client: client.user_revoke_role(name, role))
    cli.show(ChangeDone(f"Role {role} is revoked from user {name}".encode(), response))


async def _user(client: Client, name: str, *, detail: bool) -> tuple[rpc.AuthUserGetResponse, list[RolePermissions]]:
    found = await client.user_get(name)
    return found, [RolePermissions(role, await client.role_get(role)) for role in found.roles] if detail else []


def _new_user(text: str, given: str | None, *, no_password: bool, interactive: bool) -> tuple[str, str | None]:
    """Returns name and password. A name may have a colon if the password is given separately."""
    password: str | None
    if no_password:
        name, password = text, None
    elif given:
        name, password = text, given
    elif given is not None and ":" in text:
        raise click.UsageError("--new-user-password is empty; is a variable not set?")
    else:
        name, colon, in_text = text.partition(":")
        password = in_text if colon else None
        if name and not colon:
            password = passwords.prompt_new_password(name) if interactive else passwords.read_stdin_line()
    if not name:
        raise click.UsageError("empty user name is not allowed")
    return name, password
