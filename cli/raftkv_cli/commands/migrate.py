"""`raftkv migrate`: copies a live etcd cluster to raftkv."""

import asyncio
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from raftkv.errors import AuthFailedError, AuthNotEnabledError, CompactedError, ConfigError, NotAllowedError, RaftKVError
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import PathType, expand_home
from raftkv_cli.options.password import PasswordLine, read_passwords
from raftkv_cli.processes.signals import SignalQueue, run_interruptible
from raftkv_cli.progress import ProgressBar

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.pb import rpc
    from raftkv_cli.migration.run import MigrationResult

_READERS = _USERS, _CERTIFIED, _ANYONE = "users with a role", "clients with a certificate", "anyone"
"""Of a cluster, from the fewest to the most."""


@click.command(
    "migrate",
    cls=Command,
    examples="""
    raftkv --endpoints new:2379 migrate --from http://etcd:2379
    raftkv --endpoints new:2379 migrate --from http://etcd:2379 --cut-over
    raftkv migrate --from https://etcd:2379 --from-cacert ca.pem --from-user root:secret --passwords passwords.txt
    """,
)
@click.option("--from", "old", required=True, metavar="URL,...", help="Endpoints of the old cluster.")
@click.option(
    "--from-user", default="", metavar="NAME:PASSWORD", help="User of the old cluster. Needs permission to read all keys."
)
@click.option("--from-cacert", default="", metavar="FILE", help="CA bundle that verifies the certificates of the old cluster.")
@click.option("--from-cert", default="", metavar="FILE", help="Client certificate for the old cluster.")
@click.option("--from-key", default="", metavar="FILE", help="Private key of --from-cert.")
@click.option("--users/--no-users", default=True, help="Copy users and roles.")
@click.option(
    "--passwords",
    type=PathType(dir_okay=False, exists=True, allow_dash=True),
    help="File with NAME:PASSWORD lines, because etcd does not return the passwords of its users.",
)
@click.option("--cut-over", is_flag=True, help="Cut over as soon as everything is copied, instead of at Ctrl-C.")
@click.option(
    "--allow-anonymous", is_flag=True, help="Copy data that needs a login or a certificate to a cluster that does not."
)
@with_cli_context
def migrate(
    cli: CliContext, /, *, users: bool, passwords: Path | None, cut_over: bool, allow_anonymous: bool, **old: str
) -> None:
    """Copy a live etcd cluster to this one, and follow its changes until the cut-over.

    Copies keys, leases, users and roles, then every change in the order of revisions. The new cluster must be empty. When the command
    reports that it follows the old cluster, stop all writers, then press Ctrl-C. It waits for the last change,
    compares both clusters, and reports that the new one can be used. After SIGTERM or any other interruption, run it again: it
    continues. If the old cluster has authentication on, the new one must too. If it needs only a client certificate, the new one must
    need a certificate or a login.
    """
    if passwords and not users:
        echo("Warning: --passwords has no effect with --no-users", err=True)
    given = read_passwords(passwords) if passwords else {}
    source = _source_context(cli, old)
    if not allow_anonymous:
        run_interruptible(_check_protection(cli, source))
    outcome = run_interruptible(_migrate(cli, source, users=users, passwords=given, cut_over=cut_over))
    echo(
        f"Cut over: {outcome.keys} keys and {outcome.leases} leases of revision {outcome.source_revision} there "
        f"are at revision {outcome.target_revision} here, and nothing differs"
    )


async def _check_protection(new: CliContext, old: CliContext) -> None:
    """Raises click.ClickException if the new cluster has more readers than the old one."""
    with _about_old_cluster():
        before = await _readers(old)
    if before != _ANYONE and _READERS.index(after := await _readers(new)) > _READERS.index(before):
        raise click.ClickException(
            f"the old cluster serves only {before}, but the new one has authentication off, and serves all keys to {after}. "
            "Nothing was changed. Run `raftkv user add root && raftkv auth enable` at the new cluster, and repeat this command "
            "with --user root. Or pass --allow-anonymous"
        )


async def _readers(cluster: CliContext) -> str:
    """Returns one of _READERS. Raises RaftKVError if the cluster refuses the given credentials, or is down."""
    from raftkv.client.transport.method import AUTHENTICATE
    from raftkv.pb import rpc

    given = cluster.settings
    async with cluster.client() as client:
        await client.range(b"\0", keys_only=True)
        try:  # a login without a name, because AuthStatus needs the role root and etcd 3.5
            await client.call(AUTHENTICATE, rpc.AuthenticateRequest())
        except AuthFailedError:
            return _USERS
        except AuthNotEnabledError:
            pass
    anonymous = replace(
        given, user="", password="", password_file="", cert="", key="", insecure_transport=not given.wants_tls()
    )
    with suppress(RaftKVError):
        async with CliContext(anonymous).client() as client:
            await client.range(b"\0", keys_only=True, serializable=True)
        return _ANYONE
    return _CERTIFIED


async def _migrate(
    cli: CliContext, old: CliContext, *, users: bool, passwords: dict[str, PasswordLine], cut_over: bool
) -> MigrationResult:
    from raftkv_cli.migration.run import Migration

    cut_over_requested = asyncio.Event()
    handlers = ExitStack()

    def request_cut_over(_: int) -> None:
        cut_over_requested.set()
        handlers.close()  # the next Ctrl-C terminates the process

    def following(keys: int) -> None:
        if cut_over:
            cut_over_requested.set()
        else:
            signals = handlers.enter_context(SignalQueue((signal.SIGINT,)))
            handlers.enter_context(signals.handled_by(request_cut_over))
        echo(f"Copied {keys} keys. Following the old cluster: stop its writers, then press Ctrl-C to cut over")

    with _about_old_cluster():
        source = old.paging().client()
    async with source, cli.paging().client() as target:
        bar = ProgressBar("copying")
        migration = Migration(source, target, bar.show)
        await migration.begin(await _first_contact(source))
        if users:
            await _copy_users(source, target, passwords, cli.settings.user.partition(":")[0])
        try:
            with handlers, bar:
                return await migration.run(cut_over_requested, following)
        except* CompactedError:
            raise click.ClickException(
                "the old cluster has compacted revisions that are not copied yet. Pause its compaction, delete the copied keys with "
                f"`raftkv --endpoints={','.join(cli.settings.endpoint_list())} del --prefix ''`, and run this command again"
            ) from None


async def _first_contact(source: Client) -> rpc.ResponseHeader:
    from raftkv_cli.migration.source import SourceCluster

    with _about_old_cluster():
        return await SourceCluster(source).now()


@contextmanager
def _about_old_cluster() -> Iterator[None]:
    """Makes errors name the cluster, and its options instead of the global ones."""
    try:
        yield
    except RaftKVError as error:
        text = re.sub(r"--(cacert|cert|key)\b(, RAFTKV_\w+)?", r"--from-\1", str(error))
        advice = "; give a user with the role root as --from-user" if isinstance(error, NotAllowedError) else ""
        kind = click.UsageError if isinstance(error, ConfigError) else click.ClickException
        raise kind(f"the old cluster: {text}{advice}") from error


async def _copy_users(source: Client, target: Client, passwords: dict[str, PasswordLine], own: str) -> None:
    """`own`: the user of this command at the new cluster."""
    from raftkv_cli.migration.users_and_roles import copy_users_and_roles

    known = set((await source.users()).users)
    for name, line in passwords.items():
        if name not in known:
            echo(f"Warning: line {line.number} of --passwords names no user of the old cluster", err=True)
    if own in passwords:  # a change would end this command's login
        echo(f"Warning: {own} keeps its password at the new cluster. Change it with: raftkv user passwd {own}", err=True)
    given = {name: line.password for name, line in passwords.items() if name != own}
    if without := [name for name in await copy_users_and_roles(source, target, given) if name != own]:
        echo(f"Users without a password yet: {', '.join(without)}. Set them with: raftkv user passwd NAME")


def _source_context(cli: CliContext, options: dict[str, str]) -> CliContext:
    """Returns a CliContext for the old cluster, with the other options of this command line."""
    settings = replace(
        cli.settings,
        endpoints=options["old"],
        user=options["from_user"],
        password="",
        password_file="",
        cacert=expand_home(options["from_cacert"]),
        cert=expand_home(options["from_cert"]),
        key=expand_home(options["from_key"]),
    )
    return CliContext(settings)
