"""`raftkv auth`."""

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from raftkv.errors import RoleAlreadyExistsError, RootRoleNotExistError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.auth import AuthStatus

if TYPE_CHECKING:
    from raftkv.client import Client

ROOT = "root"


@click.group("auth", cls=Group)
def auth() -> None:
    """Enable and disable authentication."""


@auth.command(
    "enable",
    examples="""
    raftkv user add root
    raftkv auth enable
    """,
)
@click.option("--force", is_flag=True, help="Enable it even if root can authenticate neither by password nor by certificate.")
@with_cli_context
def enable(cli: CliContext, /, *, force: bool) -> None:
    """Enable authentication.

    Needs a user root, which gets the role root if it does not have it.
    """
    cli.call(lambda client: _enable(client, force=force))
    cli.write(b"Authentication Enabled\n")


@auth.command("disable", examples="raftkv --user root auth disable")
@with_cli_context
def disable(cli: CliContext, /) -> None:
    """Disable authentication."""
    cli.call(lambda client: client.auth_disable())
    cli.write(b"Authentication Disabled\n")


@auth.command("status", examples="raftkv auth status")
@with_cli_context
def status(cli: CliContext, /) -> None:
    """Show whether authentication is enabled."""
    cli.show(AuthStatus(cli.call(lambda client: client.auth_status())))


async def _enable(client: Client, *, force: bool) -> None:
    from raftkv.client.admin_methods import AUTH_ENABLE

    try:
        await client.call(AUTH_ENABLE, rpc.AuthEnableRequest(), metadata=() if force else ((b"raftkv-prevent-lockout", b"1"),))
    except RootRoleNotExistError:
        with suppress(RoleAlreadyExistsError):
            await client.role_add(ROOT)
        await client.user_grant_role(ROOT, ROOT)
        await client.auth_enable()
