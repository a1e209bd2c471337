"""`raftkv checkpoint`: the checkpoints of a training job."""

import click

from raftkv.pb import rendezvous as pb
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Group
from raftkv_cli.formats.job import CheckpointList
from raftkv_cli.options.parameter_types import Number


@click.group("checkpoint", cls=Group)
def checkpoint() -> None:
    """List and discard the checkpoints of a job."""


@checkpoint.command("list", tabular=True, examples="raftkv checkpoint list mnist")
@click.argument("job")
@with_cli_context
def checkpoint_list(cli: CliContext, /, *, job: str) -> None:
    """List complete checkpoints, newest first."""
    found = cli.call(lambda client: client.rendezvous(job).checkpoints())
    cli.show(CheckpointList(pb.CheckpointsResponse(checkpoints=found), with_shards=False))


@checkpoint.command("latest", tabular=True, examples="raftkv checkpoint latest mnist -w json")
@click.argument("job")
@with_cli_context
def latest(cli: CliContext, /, *, job: str) -> None:
    """Show the newest complete checkpoint and the locations of its parts. Fails if there is none."""
    found = cli.call(lambda client: client.rendezvous(job).latest())
    if found is None:
        raise click.ClickException(f"job {job} has no checkpoint")
    cli.show(CheckpointList(pb.CheckpointsResponse(checkpoints=[found]), with_shards=True))


@checkpoint.command("discard", examples="raftkv checkpoint discard mnist 300")
@click.argument("job")
@click.argument("step", type=Number(0, 1 << 62))
@with_cli_context
def discard(cli: CliContext, /, *, job: str, step: int) -> None:
    """Forget a checkpoint, so that the job resumes from the one before it. Its files stay."""
    if not cli.call(lambda client: client.rendezvous(job).discard(step)):
        raise click.ClickException(f"job {job} has no checkpoint of step {step}")
    cli.write(b"Checkpoint %d discarded\n" % step)
