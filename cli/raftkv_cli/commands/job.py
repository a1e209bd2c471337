"""`raftkv job`: shows and manages training jobs."""

import asyncio
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from raftkv._cluster.membership import loss_warning
from raftkv._runtime.clock import unix_time
from raftkv.errors import JobNotFoundError, RaftKVError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import listed, printable, state_name
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.commands.job_check import check
from raftkv_cli.commands.job_config import config
from raftkv_cli.commands.job_list import job_list, machines, remove
from raftkv_cli.commands.job_profile import profile
from raftkv_cli.commands.job_wait import job_wait
from raftkv_cli.formats.job import JobDetails, JobHistory, JobStacks, WorkerSteps
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import DURATION, Number

if TYPE_CHECKING:
    from raftkv.client import Client

PROBE_TIMEOUT_S = 2.0
REASON_HELP = "Reason, which the nodes of the job receive."
NO_HEARTBEATS = (
    "no worker of {} has reported a step. Workers report steps with `with client.job().steps() as steps: steps.done(step)` "
    "in the training loop. `raftkv job profile` finds the slow rank of any script"
)
NO_OWN_WORK = (
    "Note: the workers report no work_seconds, so ranks that wait for each other get equal scores. Use `raftkv job profile {}`"
)
NO_STACKS = "no stacks from {}: a node answers while its torchrun runs, with diagnosis=cluster"
NO_WORLD = "job {0} has no running world, so it got no notice. `raftkv job show {0}` shows its state"
SUCCEEDED = (
    "job {} has succeeded, so it stays closed. Another run needs another name. If it has ended too early, add --succeeded"
)
NOT_STOPPABLE = "Warning: no worker of {} uses preemption() so far. The job goes on until all of its nodes answer the notice"


async def _existing(client: Client, name: str) -> pb.Standing:
    """Returns the status of a job. Raises JobNotFoundError."""
    standing = await client.rendezvous(name).status()
    if standing.phase == pb.NO_JOB:
        raise JobNotFoundError
    return standing


async def _warn_about_members(cli: CliContext, client: Client) -> None:
    """Warns if members do not respond. If none does, their URLs are not meant for this machine, which shows nothing about them."""

    async def responds(urls: Sequence[str]) -> bool:
        if urls:
            with suppress(RaftKVError):
                async with cli.client(*urls) as member:
                    await member.status(timeout=PROBE_TIMEOUT_S)
                    return True
        return False

    with suppress(RaftKVError):
        voters = [
            each for each in (await client.members(linearizable=False, timeout=PROBE_TIMEOUT_S)).members if not each.isLearner
        ]
        if len(voters) == 1:
            return
        answers = await asyncio.gather(*(responds(each.clientURLs) for each in voters))
        missing = [(each.clientURLs or each.peerURLs)[0] for each, answer in zip(voters, answers, strict=True) if not answer]
        if missing and any(answers):
            echo(f"Warning: {loss_warning(len(voters), sum(answers), missing)}", err=True)


def _show(cli: CliContext, details: JobDetails) -> None:
    cli.show(details)
    if details.message.warning:
        echo(f"Warning: {details.message.warning}", err=True)


@click.group("job", cls=Group)
def job() -> None:
    """Show, close and reopen training jobs, and exclude nodes."""


@job.command("show", tabular=True, examples="raftkv job show mnist")
@click.argument("name", metavar="JOB")
@with_cli_context
def show(cli: CliContext, /, *, name: str) -> None:
    """Show a job's state, root cause, lost time and ranks."""

    async def fetch(client: Client) -> JobDetails:
        if cli.settings.write_out == "simple":
            await _warn_about_members(cli, client)
        rendezvous = client.rendezvous(name)
        standing = await _existing(client, name)
        steps = await rendezvous.steps()
        history = await rendezvous.history()
        return JobDetails(standing, await rendezvous.world(), steps, history)

    details = cli.call(fetch)
    _show(cli, details)
    if details.message.outcome == pb.FAILED and cli.settings.write_out == "simple":
        echo(f"To go on from its checkpoints, run `raftkv job reopen {shlex.quote(name)}` and start it again.", err=True)


@job.command("history", tabular=True, examples="raftkv job history mnist")
@click.argument("name", metavar="JOB")
@with_cli_context
def job_history(cli: CliContext, /, *, name: str) -> None:
    """Show why the last 16 rounds ended.

    A round that hung has the stack traces of its workers.
    """

    async def fetch(client: Client) -> JobHistory:
        await _existing(client, name)
        return JobHistory(await client.rendezvous(name).history(), for_people=sys.stdout.isatty())

    cli.show(cli.call(fetch))


@job.command(
    "stacks",
    tabular=True,
    examples="""
    raftkv job stacks mnist
    raftkv job stacks mnist --threads
    """,
)
@click.argument("name", metavar="JOB")
@click.option("--wait", type=DURATION, default="5s", show_default=True, help="How long the nodes have to respond.")
@click.option("--threads", is_flag=True, help="Also show the other Python threads of each worker.")
@with_cli_context
def stacks(cli: CliContext, /, *, name: str, wait: float, threads: bool) -> None:
    """Show the current stack traces of torchrun's workers.

    The rarest comes first. The workers' processes follow, with their children.
    The script needs no change. The user needs permission to write the job.
    """
    from raftkv.client.jobs.live_stacks import collect_stacks

    async def fetch(client: Client) -> JobStacks:
        if standstill := (await _existing(client, name)).standstill:
            echo(f"Note: {printable(standstill)}", err=True)
        world = await client.rendezvous(name).world()
        if not world.nodes:
            raise click.ClickException(f"job {name} has no workers yet. `raftkv job show {name}` shows what it waits for")
        found, silent = await collect_stacks(client, name, [each.node for each in world.nodes], wait, threads=threads)
        if not found:
            raise click.ClickException(NO_STACKS.format(listed(silent) or "any node"))
        if silent:
            echo(f"Warning: {NO_STACKS.format(listed(silent))}", err=True)
        return JobStacks(pb.RoundEnd(round=world.round, stacks=found))

    cli.show(cli.call(fetch))


@job.command(
    "steps",
    tabular=True,
    examples="""
    raftkv job steps mnist
    raftkv job steps mnist --slowest 10 --watch
    """,
)
@click.argument("name", metavar="JOB")
@click.option("--slowest", type=Number(1, 10_000), default=1000, help="Show only this number of workers, slowest first.")
@click.option("--watch", "watched", is_flag=True, help="Refresh until Ctrl-C.")
@click.option("--interval", type=DURATION, default="2s", show_default=True, help="Refresh interval of --watch.")
@with_cli_context
def steps(cli: CliContext, /, *, name: str, slowest: int, watched: bool, interval: float) -> None:
    """Show steps, step times, stragglers and hangs.

    It lists the workers that send heartbeats.
    """

    async def follow(client: Client) -> None:
        await _existing(client, name)
        async for found in client.rendezvous(name).watch_steps(interval=interval, limit=slowest):
            cli.show(WorkerSteps(found))
            if cli.settings.write_out == "simple":
                cli.write(b"\n")

    async def fetch(client: Client) -> WorkerSteps:
        await _existing(client, name)
        found = await client.rendezvous(name).steps(limit=slowest)
        if not found.workers:
            raise click.ClickException(NO_HEARTBEATS.format(name))
        lacks_work = all(each.step_seconds and each.work_seconds == each.step_seconds for each in found.each)
        if found.workers > 1 and lacks_work and cli.settings.write_out == "simple":
            echo(NO_OWN_WORK.format(shlex.quote(name)), err=True)
        return WorkerSteps(found)

    if watched:
        cli.call(follow)
    else:
        cli.show(cli.call(fetch))


@job.command("watch", examples="raftkv job watch mnist")
@click.argument("name", metavar="JOB")
@with_cli_context
def watch(cli: CliContext, /, *, name: str) -> None:
    """Print a job's state each time it changes.

    It runs until the job is closed, or until Ctrl-C.
    """

    async def follow(client: Client) -> None:
        last = await _existing(client, name)
        async for standing in client.rendezvous(name).watch():
            is_same = (state_name(standing), standing.round) == (state_name(last), last.round)
            still_ms = standing.hang.still_ms or standing.standstill_facts.still_ms
            standing.state.since_ms = last.state.since_ms if is_same else max(0, round(1000 * unix_time()) - still_ms)
            last = standing
            cli.show(JobDetails(standing))
            if cli.settings.write_out == "simple":
                cli.write(b"\n")
            if standing.phase in {pb.CLOSED, pb.NO_JOB}:
                return

    cli.call(follow)


@job.command("close", tabular=True, examples="raftkv job close mnist --reason 'new code'")
@click.argument("name", metavar="JOB")
@click.option("--reason", default="", help=REASON_HELP)
@click.option("--failed", is_flag=True, help="Close the job as FAILED instead of CANCELED.")
@with_cli_context
def close(cli: CliContext, /, *, name: str, reason: str, failed: bool) -> None:
    """Close a job. Its nodes stop and receive the reason."""
    outcome = pb.FAILED if failed else pb.CANCELED
    _show(cli, JobDetails(cli.call(lambda client: client.rendezvous(name).close(reason, outcome=outcome))))


@job.command("reopen", tabular=True, examples="raftkv job reopen mnist")
@click.argument("name", metavar="JOB")
@click.option("--succeeded", is_flag=True, help="Also reopen a job whose workers have exited with 0 too early.")
@with_cli_context
def reopen(cli: CliContext, /, *, name: str, succeeded: bool) -> None:
    """Reopen a failed or canceled job, with its checkpoints.

    The job is then paused until its command is run again. Its restarts count from 0, and it takes the settings of that command.
    """
    status = cli.call(lambda client: client.rendezvous(name).reopen(succeeded=succeeded))
    if status.outcome == pb.SUCCEEDED:
        raise click.ClickException(SUCCEEDED.format(name))
    _show(cli, JobDetails(status))


@job.command(
    "preempt",
    tabular=True,
    examples="""
    raftkv job preempt mnist --reason 'maintenance at noon'
    raftkv job preempt mnist --node node-7
    """,
)
@click.argument("name", metavar="JOB")
@click.option("--node", default="", help="Node or machine that is about to be preempted.  [default: the whole job]")
@click.option("--reason", default="", help=REASON_HELP)
@with_cli_context
def preempt(cli: CliContext, /, *, name: str, node: str, reason: str) -> None:
    """Send a preemption notice, so that a job saves and stops.

    All nodes agree on a step, finish it, and save a checkpoint.
    The job is then paused until its command is run again. With --node, the other nodes continue at once.
    """

    async def give_notice(client: Client) -> pb.Standing:
        try:
            return await client.rendezvous(name).preempt(reason, node=node)
        except RoundOverError:
            raise click.ClickException(NO_WORLD.format(name)) from None

    status = cli.call(give_notice)
    _show(cli, JobDetails(status))
    if not status.stoppable:
        echo(NOT_STOPPABLE.format(name), err=True)


@job.command("exclude", tabular=True, examples="raftkv job exclude mnist node-7 --reason 'ECC errors' --cool-down 1h")
@click.argument("name", metavar="JOB")
@click.argument("node")
@click.option("--reason", default="", help="Reason, which the other nodes see, too.")
@click.option("--cool-down", type=DURATION, help="Duration of the exclusion.  [default: until the node is readmitted]")
@with_cli_context
def exclude(cli: CliContext, /, *, name: str, node: str, reason: str, cool_down: float | None) -> None:
    """Exclude a node or machine from a job. If it is in the current world, the next round starts at once without it."""
    _show(cli, JobDetails(cli.call(lambda client: client.rendezvous(name).exclude(node, reason, cool_down=cool_down or 0.0))))


@job.command("readmit", tabular=True, examples="raftkv job readmit mnist node-7")
@click.argument("name", metavar="JOB")
@click.argument("node")
@with_cli_context
def readmit(cli: CliContext, /, *, name: str, node: str) -> None:
    """Allow an excluded node or machine to join again."""
    _show(cli, JobDetails(cli.call(lambda client: client.rendezvous(name).readmit(node))))


job.add_command(check)
job.add_command(config)
job.add_command(job_list)
job.add_command(job_wait)
job.add_command(machines)
job.add_command(profile)
job.add_command(remove)
