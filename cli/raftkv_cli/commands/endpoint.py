"""`raftkv endpoint`: queries each endpoint separately, all at the same time."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from raftkv._runtime.clock import SystemClock
from raftkv.errors import DeadlineExceededError, PermissionDeniedError, RaftKVError, UnavailableError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command, Group
from raftkv_cli.formats import EndpointHealth, EndpointStatus, HealthList, StatusList, simple
from raftkv_cli.formats.snapshot import HashList
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import REVISION
from raftkv_cli.processes.signals import run_interruptible

if TYPE_CHECKING:
    from raftkv.client import Client


STATUS_TIMEOUT_S = 1.0
"""For the cluster id of an endpoint whose read has failed."""
CATCH_UP_POLL_S = 0.05
CLUSTER = click.option("--cluster", is_flag=True, help="Use the client URLs of all members instead of --endpoints.")


@click.group("endpoint", cls=Group)
@CLUSTER
@click.pass_context
def endpoint(ctx: click.Context, /, *, cluster: bool) -> None:
    """Show status and health of single endpoints."""
    ctx.default_map = {str(ctx.invoked_subcommand): {"cluster": cluster}}  # as in etcdctl: `endpoint --cluster health`


@click.command(
    "status",
    cls=Command,
    tabular=True,
    examples="""
    raftkv status
    raftkv status --cluster -w table
    raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 endpoint status -w json
    """,
)
@CLUSTER
@with_cli_context
def status(cli: CliContext, /, *, cluster: bool) -> None:
    """Show the state of each endpoint.

    The simple format lists: endpoint, member id, version, database size, is leader, is learner, Raft term, Raft index, applied
    Raft index, errors. Endpoints that do not respond are reported on stderr, and the exit code is 1.
    """
    results = run_interruptible(query_each(cli, status_of, cluster=cluster))
    statuses = [response for response in results if isinstance(response, EndpointStatus)]
    for failure in results:
        if isinstance(failure, EndpointHealth):
            echo(f"Error: failed to get the status of endpoint {failure.endpoint}: {failure.error}", err=True)
    cli.show(StatusList(statuses))
    if len(statuses) < len(results):
        raise click.exceptions.Exit(1)


endpoint.add_command(status)


@endpoint.command(
    "health",
    tabular=True,
    examples="""
    raftkv endpoint health
    raftkv endpoint health --cluster -w table
    """,
)
@CLUSTER
@with_cli_context
def health(cli: CliContext, /, *, cluster: bool) -> None:
    """Try a linearizable read at each endpoint.

    The exit code is 1 if an endpoint does not respond, has an alarm, or belongs to another cluster than most of the endpoints.
    A learner serves no such read. With --cluster, it is healthy if it follows a leader and applies what that has committed.
    """
    query = _health_of_members(cli) if cluster else query_each(cli, _health_of, cluster=False)
    healths = _compare_clusters(run_interruptible(query))
    cli.show(HealthList(healths))
    unhealthy = [item for item in healths if item.error]
    if cli.settings.write_out == "simple":
        for item in unhealthy:
            echo(simple.unhealthy_line(item), err=True)
    if unhealthy:
        raise click.ClickException("unhealthy cluster")


@endpoint.command(
    "hashkv",
    tabular=True,
    examples="""
    raftkv endpoint hashkv --cluster
    raftkv endpoint hashkv --cluster --rev 1000 -w table
    """,
)
@CLUSTER
@click.option("--rev", type=REVISION, default=0, help="Revision up to which keys count.  [default: the newest]")
@with_cli_context
def hashkv(cli: CliContext, /, *, cluster: bool, rev: int) -> None:
    """Show the checksum of each endpoint's keys.

    Members of one cluster have the same checksum at the same revision; otherwise one of them is corrupt.
    """

    async def hash_of(cli: CliContext, name: str) -> tuple[str, rpc.HashKVResponse] | EndpointHealth:
        try:
            async with cli.client(name) as client:
                await client.status(name)  # connects and authenticates within the usual timeout
                return name, await client.hash_kv(name, revision=rev, timeout=cli.settings.work_timeout)
        except RaftKVError as error:
            return EndpointHealth(name, 0.0, str(error))

    with cli.working_on("hashing"):
        results = run_interruptible(query_each(cli, hash_of, cluster=cluster))
    failures = [failure for failure in results if isinstance(failure, EndpointHealth)]
    for failure in failures:
        echo(f"Failed to get the hash of endpoint {failure.endpoint} ({failure.error})", err=True)
    cli.show(HashList([response for response in results if not isinstance(response, EndpointHealth)]))
    if failures:
        raise click.exceptions.Exit(1)


async def query_each[T](
    cli: CliContext, query: Callable[[CliContext, str], Coroutine[Any, Any, T]], *, cluster: bool
) -> list[T]:
    """Queries all endpoints concurrently; returns the results in the order of the endpoints."""
    cli.client()  # invalid options fail the command once, not once per endpoint
    endpoints = list(await _members_by_url(cli)) if cluster else cli.settings.endpoint_list()
    async with asyncio.TaskGroup() as tasks:
        results = [tasks.create_task(query(cli, name)) for name in endpoints]
    return [task.result() for task in results]


async def _members_by_url(cli: CliContext) -> dict[str, rpc.Member]:
    async with cli.client() as client:
        try:
            members = (await client.members()).members
        except RaftKVError:  # without a quorum, the list of one member still shows which endpoints are down
            members = (await client.members(linearizable=False)).members
    return {url: member for member in members for url in member.clientURLs}


async def status_of(cli: CliContext, name: str) -> EndpointStatus | EndpointHealth:
    """Returns the status of an endpoint, or the error."""
    try:
        async with cli.client(name) as client:
            return EndpointStatus(name, await client.status(name))
    except RaftKVError as error:
        return EndpointHealth(name, 0.0, str(error))


async def _health_of_members(cli: CliContext) -> list[EndpointHealth]:
    members = await _members_by_url(cli)
    urls = {member.ID: url for url, member in members.items()}
    queries = [_health_of_learner(cli, url, urls) if each.isLearner else _health_of(cli, url) for url, each in members.items()]
    return await asyncio.gather(*queries)


async def _health_of_learner(cli: CliContext, name: str, urls: dict[int, str]) -> EndpointHealth:
    """Waits for what a linearizable read would: until the learner has applied its leader's commit index. `urls`: by member id."""
    clock = SystemClock()
    begun = clock.now()
    try:
        async with cli.client(name) as client:
            own = await client.status(name)
            if own.leader not in urls:
                return EndpointHealth(name, clock.now() - begun, "the learner follows no leader", own.header.cluster_id)
            async with cli.client(urls[own.leader]) as leader:
                committed = (await leader.status()).raftIndex
            while own.raftAppliedIndex < committed and clock.now() - begun < cli.settings.command_timeout:
                await asyncio.sleep(CATCH_UP_POLL_S)
                own = await client.status(name)
    except RaftKVError as error:
        return EndpointHealth(name, clock.now() - begun, str(error))
    problems = list(own.errors)
    if own.raftAppliedIndex < committed:
        problems.append(f"the learner is {committed - own.raftAppliedIndex} entries behind its leader")
    return EndpointHealth(name, clock.now() - begun, ", ".join(problems), own.header.cluster_id)


async def _health_of(cli: CliContext, name: str) -> EndpointHealth:
    """Tries a linearizable read, which needs a quorum. The key does not have to exist."""
    clock = SystemClock()
    begun = clock.now()
    try:
        async with cli.client(name) as client:
            with suppress(PermissionDeniedError):  # the cluster needs a quorum to deny permission, too
                await client.range(b"health")
            seconds = clock.now() - begun
            return await _with_alarms(client, EndpointHealth(name, seconds))
    except RaftKVError as error:
        failed = EndpointHealth(name, clock.now() - begun, str(error))
        if isinstance(error, DeadlineExceededError | UnavailableError):  # it may lack a quorum because it was restored alone
            with suppress(RaftKVError):
                async with cli.client(name) as client:
                    return replace(failed, cluster_id=(await client.status(name, timeout=STATUS_TIMEOUT_S)).header.cluster_id)
        return failed


async def _with_alarms(client: Client, health: EndpointHealth) -> EndpointHealth:
    try:
        response = await client.alarms()
    except RaftKVError as error:
        return replace(health, error=f"Unable to fetch the alarm list: {error}")
    alarms = "".join(f"{rpc.AlarmType.Name(alarm.alarm)} " for alarm in response.alarms)
    return replace(health, error=alarms and f"Active Alarm(s): {alarms}", cluster_id=response.header.cluster_id)


def _compare_clusters(healths: list[EndpointHealth]) -> list[EndpointHealth]:
    """Marks the endpoints as unhealthy whose cluster is not that of the majority."""
    ids = [item.cluster_id for item in healths if item.cluster_id]

    def compared(item: EndpointHealth) -> EndpointHealth:
        if not item.cluster_id or 2 * ids.count(item.cluster_id) > len(ids):
            return item
        others = ", ".join(one.endpoint for one in healths if one.cluster_id not in {0, item.cluster_id})
        return replace(item, error=f"it belongs to another cluster ({item.cluster_id:x}) than {others}; see raftkv doctor")

    return [compared(item) for item in healths]
