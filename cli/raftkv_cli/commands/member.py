"""`raftkv member`."""

import click

from raftkv.errors import ConfigError
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.member import MemberAdded, MemberChanged
from raftkv_cli.options.parameter_types import DURATION, Number
from raftkv_cli.processes.signals import run_interruptible


class MemberId(click.ParamType):  # type: ignore[type-arg]  # generic only from click 8.4 on
    """A member id in hexadecimal, as `member list` prints it."""

    name = "member id"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return int(str(value), 16)
        except ValueError:
            self.fail(f"bad member ID arg ({value!r}), expecting ID in Hex", param, ctx)


_ID = click.argument("member_id", metavar="ID", type=MemberId())
_PEER_URLS = click.option("--peer-urls", required=True, help="URLs that the other members connect to, as http://host:port,...")

_WAIT_TIMEOUT = click.option("--wait-timeout", type=DURATION, default="10m", show_default=True, help="Timeout of --wait.")


def _urls_of(text: str) -> list[str]:
    """Parses --peer-urls. Raises ConfigError for URLs that other members cannot connect to."""
    from raftkv._cluster.config import WILDCARDS, parse_urls

    urls = parse_urls(text, "peer-urls")
    for url in urls:
        if url.host in WILDCARDS:
            raise ConfigError(
                f"--peer-urls: other members cannot connect to {url}: write the address of the new member's machine"
            )
    return [str(url) for url in urls]


@click.group("member", cls=Group)
def member() -> None:
    """List and change the members of the cluster."""


@member.command(
    "list",
    tabular=True,
    examples="""
    raftkv member list
    raftkv member list -w table
    """,
)
@with_cli_context
def member_list(cli: CliContext, /) -> None:
    """List the members of the cluster.

    The simple format lists: id, status, name, peer URLs, client URLs, is learner.
    """
    cli.show(cli.call(lambda client: client.members()))


@member.command(
    "add",
    examples="""
    raftkv member add d --peer-urls=http://10.0.0.4:2380
    raftkv member add d --peer-urls=http://10.0.0.4:2380 --learner
    raftkv member add d --peer-urls=http://10.0.0.4:2380 --wait
    """,
)
@click.argument("name")
@_PEER_URLS
@click.option("--learner", is_flag=True, help="Add it as a learner, which does not vote until it is promoted.")
@click.option(
    "--wait", is_flag=True, help="Wait until it has caught up with the other members and votes, and show its progress."
)
@_WAIT_TIMEOUT
@with_cli_context
def member_add(cli: CliContext, /, *, name: str, peer_urls: str, learner: bool, wait: bool, wait_timeout: float) -> None:
    """Add a member to the cluster.

    Then start the member with an empty data directory and the printed settings.
    """
    from raftkv.errors import UnhealthyClusterError

    urls = _urls_of(peer_urls)
    try:
        response = cli.call(lambda client: client.member_add(urls, learner=learner))
    except UnhealthyClusterError as error:
        advice = (
            "a member does not respond: bring it back, or remove it before you add its replacement (raftkv member remove ID)"
        )
        raise click.ClickException(f"{error}: {advice}") from error
    cli.show(MemberAdded(name, response))
    if wait:
        import asyncio

        from raftkv_cli.commands.member_join import wait_until_joined

        asyncio.run(wait_until_joined(cli, response.member.ID, wait_timeout))


@member.command(
    "watch",
    examples="""
    raftkv member watch
    raftkv member watch --interval 5s
    """,
)
@click.option("--interval", type=DURATION, default="1s", show_default=True, help="Refresh interval.")
@click.option("--changes", type=Number(1), help="Exit after this number of changes.  [default: at Ctrl-C]")
@with_cli_context
def member_watch(cli: CliContext, /, *, interval: float, changes: int | None) -> None:
    """Print members that are added, removed, elected or stop responding, as it happens."""
    import asyncio

    from raftkv_cli.commands.member_watch import follow

    asyncio.run(follow(cli, interval, changes))


@member.command(
    "promote",
    examples="""
    raftkv member promote 8e9e05c52164694d
    raftkv member promote 8e9e05c52164694d --wait
    """,
)
@_ID
@click.option("--wait", is_flag=True, help="Wait until the learner is in sync with the leader, and show its progress.")
@_WAIT_TIMEOUT
@with_cli_context
def member_promote(cli: CliContext, /, *, member_id: int, wait: bool, wait_timeout: float) -> None:
    """Promote a learner that is in sync with the leader to a voting member."""
    if wait:
        from raftkv_cli.commands.member_join import promote_in_sync

        response = run_interruptible(promote_in_sync(cli, member_id, wait_timeout))
    else:
        response = cli.call(lambda client: client.member_promote(member_id))
    cli.show(MemberChanged(member_id, "promoted in", response))


@member.command("update", examples="raftkv member update 8e9e05c52164694d --peer-urls=http://10.0.0.9:2380")
@_ID
@_PEER_URLS
@with_cli_context
def member_update(cli: CliContext, /, *, member_id: int, peer_urls: str) -> None:
    """Change the peer URLs of a member."""
    urls = _urls_of(peer_urls)
    cli.show(MemberChanged(member_id, "updated in", cli.call(lambda client: client.member_update(member_id, urls))))


@member.command("remove", examples="raftkv member remove 8e9e05c52164694d")
@_ID
@with_cli_context
def member_remove(cli: CliContext, /, *, member_id: int) -> None:
    """Remove a member from the cluster permanently.

    Its process exits. To join again, it must be added again and start with an empty data directory.
    """
    cli.show(MemberChanged(member_id, "removed from", cli.call(lambda client: client.member_remove(member_id))))
