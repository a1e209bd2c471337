"""`raftkv job config`: configuration values that all nodes of a job share."""

from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.options.parameter_types import Number

if TYPE_CHECKING:
    from raftkv.client import Client, Setting

REVISION_HELP = "Write only if the value has this revision; 0: only if it is not set."
TOKEN_HELP = "Write only while the world with this token is current."  # noqa: S105 (a help text)


@click.group("config", cls=Group)
def config() -> None:
    """Read, set and watch values that all nodes of a job share."""


@config.command("list", examples="raftkv job config list mnist")
@click.argument("job")
@with_cli_context
def config_list(cli: CliContext, /, *, job: str) -> None:
    """List all values as NAME=VALUE, sorted by name."""
    _write(cli, cli.call(lambda client: client.rendezvous(job).config.all()))


@config.command("get", examples="raftkv job config get mnist learning-rate")
@click.argument("job")
@click.argument("name")
@with_cli_context
def get(cli: CliContext, /, *, job: str, name: str) -> None:
    """Print a value. Fails if it is not set."""
    found = cli.call(lambda client: client.rendezvous(job).config.get(name))
    if found is None:
        raise click.ClickException(f"{name} is not set")
    cli.write(f"{found.value}\n".encode())


@config.command(
    "set",
    examples="""
    raftkv job config set mnist learning-rate 0.01
    raftkv job config set mnist learning-rate 0.005 --revision 42
    """,
)
@click.argument("job")
@click.argument("name")
@click.argument("value")
@click.option("--revision", type=Number(0), help=REVISION_HELP)
@click.option("--token", type=Number(1), default=None, help=TOKEN_HELP)
@with_cli_context
def set_value(cli: CliContext, /, *, job: str, name: str, value: str, revision: int | None, token: int | None) -> None:
    """Set a value, and print its revision."""
    changed = cli.call(lambda client: client.rendezvous(job).config.set(name, value, revision=revision, token=token or 0))
    cli.write(b"%d\n" % changed)


@config.command("delete", examples="raftkv job config delete mnist learning-rate")
@click.argument("job")
@click.argument("name")
@click.option("--revision", type=Number(0), help=REVISION_HELP)
@with_cli_context
def delete(cli: CliContext, /, *, job: str, name: str, revision: int | None) -> None:
    """Delete a value."""
    cli.call(lambda client: client.rendezvous(job).config.delete(name, revision=revision))


@config.command("watch", examples="raftkv job config watch mnist")
@click.argument("job")
@with_cli_context
def watch(cli: CliContext, /, *, job: str) -> None:
    """Print all values, and again after each change.

    An empty line separates the listings. It runs until Ctrl-C.
    """

    async def follow(client: Client) -> None:
        async for settings in client.rendezvous(job).config.watch():
            _write(cli, settings)
            cli.write(b"\n")

    cli.call(follow)


def _write(cli: CliContext, settings: dict[str, Setting]) -> None:
    cli.write("".join(f"{name}={settings[name].value}\n" for name in sorted(settings)).encode())
