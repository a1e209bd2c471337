"""The commands for many jobs at once: `raftkv job list`, `job remove` and `job machines`."""

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from raftkv._runtime.clock import unix_time
from raftkv.errors import JobInUseError, JobNotFoundError, PermissionDeniedError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import STATE_NAMES, state_name
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.job import JobList, MachineList
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import DurationType

if TYPE_CHECKING:
    from raftkv.client import Client

CLOSED_STATES = ("succeeded", "failed", "canceled")
AGE = DurationType(likely_unit="d")
"""Needs a unit, because `--older-than 30` in seconds would remove nearly all jobs."""


class Filter(NamedTuple):
    """Which jobs a command selects. The age of a job is that of its state, and an unknown one matches no limit."""

    states: tuple[str, ...]
    older_than: float | None
    newer_than: float | None

    def matches(self, job: pb.Standing) -> bool:
        if self.states and state_name(job) not in self.states:
            return False
        if not job.state.since_ms:
            return self.older_than is None and self.newer_than is None
        age_s = unix_time() - job.state.since_ms / 1000
        return (self.older_than is None or age_s > self.older_than) and (self.newer_than is None or age_s < self.newer_than)


def _filter_options(command: Callable[..., Any]) -> Callable[..., Any]:
    states = click.Choice([name for number, name in STATE_NAMES.items() if number], case_sensitive=False)
    for option in (
        click.option("--newer-than", type=AGE, help="Only jobs whose state began within this time."),
        click.option("--older-than", type=AGE, help="Only jobs whose state began longer ago."),
        click.option(
            "--state",
            "states",
            type=states,
            multiple=True,
            help="Only jobs in this state; standstill is a stall. Can be repeated.",
        ),
    ):
        command = option(command)
    return command


@click.command(
    "list",
    cls=Command,
    tabular=True,
    examples="""
    raftkv job list
    raftkv job list --state failed --state standstill --newer-than 24h
    """,
)
@_filter_options
@with_cli_context
def job_list(cli: CliContext, /, **filters: Any) -> None:
    """List jobs with their state, size and progress."""

    async def fetch(client: Client) -> JobList:
        jobs = pb.ListResponse(jobs=[job for job in await client.jobs() if Filter(**filters).matches(job)])
        steps = {each.job: each for each in await client.steps()}
        return JobList(jobs, steps, for_people=sys.stdout.isatty())

    cli.show(cli.call(fetch))


@click.command(
    "remove",
    cls=Command,
    examples="""
    raftkv job remove mnist resnet
    raftkv job remove --older-than 30d
    """,
)
@click.argument("name", metavar="[JOB]", required=False)
@click.argument("others", metavar="[JOB]...", nargs=-1)
@_filter_options
@click.option("--with-checkpoints", is_flag=True, help="With filters: also remove jobs that have checkpoints.")
@click.option("--yes", is_flag=True, help="With filters: do not ask.")
@with_cli_context
def remove(
    cli: CliContext, /, *, name: str | None, others: tuple[str, ...], with_checkpoints: bool, yes: bool, **filters: Any
) -> None:
    """Remove jobs that are closed or have no nodes.

    Their keys and checkpoint records are deleted, but no files.
    If a job is missing or in use, the others are still removed, and the exit code is 1.
    A late node of a removed job trains again.

    In place of names, filters select closed jobs, or those in the named states. The command shows them first, and asks.
    """
    chosen = Filter(**filters)
    if (name is not None) == any(chosen):
        raise click.UsageError("name either jobs, or filters such as --older-than 30d")
    chosen = chosen._replace(states=chosen.states or CLOSED_STATES)
    shown = {} if name is not None else _confirmed(cli, chosen, with_checkpoints=with_checkpoints, yes=yes)

    async def remove_each(client: Client) -> list[str]:
        problems = []
        for each in shown if name is None else dict.fromkeys((name, *others)):
            try:
                if each in shown and not await _is_as_shown(client, shown[each], with_checkpoints=with_checkpoints):
                    problems.append(f"{each}: skipped, because it has changed meanwhile")
                    continue
                await client.rendezvous(each).remove()
            except (JobNotFoundError, JobInUseError, PermissionDeniedError) as error:
                if not shown and (not others or isinstance(error, PermissionDeniedError)):
                    raise
                problems.append(f"{each}: {error}")
            else:
                cli.write(b"Job %s removed\n" % each.encode())
        return problems

    if problems := cli.call(remove_each):
        raise click.ClickException("; ".join(problems))


def _confirmed(cli: CliContext, chosen: Filter, *, with_checkpoints: bool, yes: bool) -> dict[str, pb.Standing]:
    """Shows the jobs that a filter selects, and returns them by name if the user agrees."""

    async def select(client: Client) -> list[pb.Standing]:
        matching = list(filter(chosen.matches, await client.jobs()))
        jobs = [job for job in matching if with_checkpoints or await client.rendezvous(job.job).latest() is None]
        if kept := len(matching) - len(jobs):
            echo(f"Jobs that are kept for their checkpoints: {kept}. To remove them too, add --with-checkpoints.", err=True)
        return jobs

    jobs = cli.call(select)
    if not jobs:
        echo("There is no job to remove.", err=True)
        return {}
    cli.show(JobList(pb.ListResponse(jobs=jobs), {}, for_people=True))
    if not yes and not (sys.stdin.isatty() and click.confirm(f"Remove the jobs above ({len(jobs)})?", err=True)):
        raise click.ClickException("no job is removed. To remove these without a question, add --yes")
    return {job.job: job for job in jobs}


async def _is_as_shown(client: Client, shown: pb.Standing, *, with_checkpoints: bool) -> bool:
    job = client.rendezvous(shown.job)
    if not with_checkpoints and await job.latest() is not None:
        return False
    now = await job.status()
    return (state_name(now), now.round) == (state_name(shown), shown.round) and shown.state.since_ms in {0, now.state.since_ms}


@click.command("machines", cls=Command, tabular=True, examples="raftkv job machines")
@with_cli_context
def machines(cli: CliContext, /) -> None:
    """List the machines on which jobs have failed.

    Deaths and signals rank before exceptions. The list is a lead, not proof of bad hardware.

    It reads the last 16 rounds of each job that you may read, so it lacks removed and replaced jobs.
    A preemption, scaling up, and a round that counts for no node are not failures.
    """
    from raftkv.client.jobs.calls import MACHINES

    cli.show(MachineList(cli.call(lambda client: client.call(MACHINES, pb.MachinesRequest()))))
