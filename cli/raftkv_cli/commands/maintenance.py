"""`raftkv defrag`, `move-leader`, `downgrade` and `alarm`."""

import click

from raftkv.errors import NotLeaderError, RaftKVError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command, Group
from raftkv_cli.commands.endpoint import CLUSTER, query_each, status_of
from raftkv_cli.commands.member import MemberId
from raftkv_cli.formats import EndpointHealth, EndpointStatus
from raftkv_cli.formats.member import DowngradeChanged
from raftkv_cli.processes.signals import run_interruptible


@click.command("defrag", cls=Command, examples="raftkv defrag --cluster")
@CLUSTER
@with_cli_context
def defrag(cli: CliContext, /, *, cluster: bool) -> None:
    """Free the disk space of deleted data.

    A raftkv member continues to serve requests meanwhile; an etcd member does not. Waits as long as it takes, unless
    --command-timeout is given.
    """
    with cli.working_on("defragmenting"):
        results = run_interruptible(query_each(cli, _defragment, cluster=cluster))
    for name, error in results:
        if error is None:
            click.echo(f"Finished defragmenting etcd member[{name}]")
    if failures := [f"etcd member[{name}]: {error}" for name, error in results if error is not None]:
        raise click.ClickException("failed to defragment " + "; ".join(failures))


async def _defragment(cli: CliContext, name: str) -> tuple[str, RaftKVError | None]:
    try:
        async with cli.client(name) as client:
            await client.status(name)  # connects and authenticates within the usual timeout
            await client.defragment(name, timeout=cli.settings.work_timeout)
    except RaftKVError as error:
        return name, error
    return name, None


@click.command("move-leader", cls=Command, examples="raftkv move-leader 8e9e05c52164694d")
@click.argument("target", metavar="ID", type=MemberId())
@with_cli_context
def move_leader(cli: CliContext, /, *, target: int) -> None:
    """Transfer leadership to another member.

    One of the endpoints must be the leader.
    """
    leader = run_interruptible(_move(cli, target))
    click.echo(f"Leadership transferred from {leader:x} to {target:x}")


async def _move(cli: CliContext, target: int) -> int:
    results = await query_each(cli, status_of, cluster=False)
    leaders = [one for one in results if isinstance(one, EndpointStatus) and one.status.leader == one.status.header.member_id]
    if not leaders:
        failures = "".join(f"; {one.error}" for one in results if isinstance(one, EndpointHealth))
        raise NotLeaderError(f"no leader endpoint given at {','.join(cli.settings.endpoint_list())}{failures}")
    leader = max(leaders, key=lambda one: one.status.raftTerm)
    async with cli.client(leader.endpoint) as client:
        await client.move_leader(target, endpoint=leader.endpoint)
    return leader.status.leader


@click.group("downgrade", cls=Group)
def downgrade() -> None:
    """Set or clear etcd's downgrade flag; nothing is downgraded.

    These commands exist for tools that were written for etcd, and their versions are those of etcd's API. raftkv stores the flag
    and shows it in `endpoint status`. To go back to an earlier raftkv, restore a snapshot that it has saved.
    """


@downgrade.command("validate", examples="raftkv downgrade validate 3.5.0")
@click.argument("version")
@with_cli_context
def validate(cli: CliContext, /, *, version: str) -> None:
    """Check whether the flag can be set to a version of etcd."""
    _downgrade(cli, "validate", rpc.DowngradeRequest.VALIDATE, version)


@downgrade.command("enable", examples="raftkv downgrade enable 3.5.0")
@click.argument("version")
@with_cli_context
def enable(cli: CliContext, /, *, version: str) -> None:
    """Set the flag to a version of etcd."""
    _downgrade(cli, "enable", rpc.DowngradeRequest.ENABLE, version)


@downgrade.command("cancel", examples="raftkv downgrade cancel")
@with_cli_context
def cancel(cli: CliContext, /) -> None:
    """Clear the flag."""
    _downgrade(cli, "cancel", rpc.DowngradeRequest.CANCEL, "")


def _downgrade(cli: CliContext, name: str, action: rpc.DowngradeRequest.DowngradeAction, version: str) -> None:
    cli.show(DowngradeChanged(name, cli.call(lambda client: client.downgrade(action, version))))
    if action != rpc.DowngradeRequest.CANCEL:
        click.echo("Note: raftkv only stores this flag. It does not prepare its data for an earlier version.", err=True)


# --- alarms stop writes until an operator clears them


@click.group("alarm", cls=Group)
def alarm() -> None:
    """List and clear alarms."""


@alarm.command("list", examples="raftkv alarm list")
@with_cli_context
def alarm_list(cli: CliContext, /) -> None:
    """List the active alarms.

    NOSPACE: a member's database has reached its quota. CORRUPT: a member's data differs from the others'.
    """
    cli.show(cli.call(lambda client: client.alarms()))


@alarm.command("disarm", examples="raftkv alarm disarm")
@with_cli_context
def disarm(cli: CliContext, /) -> None:
    """Clear all alarms.

    Fix the cause first, or the alarm is raised again. Prints the cleared alarms.
    """
    cleared = cli.call(lambda client: client.alarm_disarm())
    cli.show(rpc.AlarmResponse(alarms=cleared))
