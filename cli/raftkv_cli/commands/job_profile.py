"""`raftkv job profile`: names the rank that slows a job down."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import listed
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.printable import Field, OutputStyle, Tabular, columns, message_value
from raftkv_cli.formats.terminal import echo
from raftkv_cli.inspection.profiles import Difference, Worker, differences, mean_shares, noise_of
from raftkv_cli.options.parameter_types import DURATION

if TYPE_CHECKING:
    from raftkv.client import Client

ANSWER_S = 10.0
MAX_LINES = 8
NO_SAMPLES = (
    "no samples from {}: a node answers while its workers run and have imported torch, with diagnosis=cluster. "
    "A restart or another sampling ends this one. `raftkv job stacks` shows a worker that stands still"
)


class Profile(Tabular):
    """The ranks that differ, and where the whole job spends its time."""

    def __init__(self, workers: list[Worker]) -> None:
        self._differences = differences(workers)
        self._shares = mean_shares(workers)[:MAX_LINES]
        self._noise = noise_of(workers)

    def table(self) -> tuple[list[str], list[list[str]]]:
        rows = [
            [_percent(each.share), each.place, "waits in backward or a collective" if each.waits else ""]
            for each in self._shares
        ]
        return ["TIME", "PLACE", "NOTE"], rows

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        lines = [_sentence(each) for each in self._differences[:MAX_LINES]]
        if len(self._differences) > MAX_LINES:
            lines.append(f"{len(self._differences) - MAX_LINES} more ranks differ: see -w json")
        if lines:
            lines.append("Ranks with other duties, as in a pipeline, differ by design.")
        else:
            lines.append(f"No rank differs from the others by more than the noise of {_percent(self._noise)}.")
        for line in (*lines, "", "The job as a whole:"):
            yield from columns([[line]])
        yield from super().lines(style)

    def fields(self) -> Iterator[Field]:
        for each in self._differences:
            yield from (("Rank", each.rank), ("Node", each.node), ("Place", each.place), ("Excess", _percent(each.excess)))

    def value(self) -> object:
        shares = [message_value(each) for each in self._shares]
        return {"differences": [each._asdict() for each in self._differences], "noise": self._noise, "shares": shares}


def _sentence(found: Difference) -> str:
    text = (
        f"rank {found.rank} on {found.node} spends {_percent(found.excess)} more of its time at {found.place} than the others"
    )
    if found.awaited > 2 * found.excess:
        text += f", and {_percent(found.awaited)} more at all places together"
        return f"{text}; the others wait for it"
    return f"{text}, which wait for it" if found.awaited else text


def _percent(share: float) -> str:
    return f"{100 * share:.0f} %"


@click.command("profile", cls=Command, tabular=True, examples="raftkv job profile mnist --duration 1m")
@click.argument("name", metavar="JOB")
@click.option("--duration", type=DURATION, default="30s", show_default=True, help="How long to sample, from 1s to 5m.")
@with_cli_context
def profile(cli: CliContext, /, *, name: str, duration: float) -> None:
    """Find the straggler among torchrun's workers.

    It samples where they spend their time, and names the rank that the others wait for.
    The script needs no change. The user needs permission to write the job.
    """
    from raftkv.client.jobs.live_stacks import MAX_SAMPLING_S, SUMS_INTERVAL_S, collect_answers

    if not 1 <= duration <= MAX_SAMPLING_S:
        raise click.BadParameter("write a time from 1s to 5m", param_hint="--duration")

    async def fetch(client: Client) -> Profile:
        if not (await client.rendezvous(name).status()).token:
            raise click.ClickException(f"job {name} has no running workers. `raftkv job list` shows the states of all jobs")
        nodes = [each.node for each in (await client.rendezvous(name).world()).nodes]
        echo(f"Sampling the workers of {name} for {duration:g} s", err=True)
        timeout_s = duration + ANSWER_S + len(nodes) * SUMS_INTERVAL_S
        answers, _ = await collect_answers(client, name, nodes, timeout_s, pb.StacksRequest(sample_ms=round(1000 * duration)))
        answered = [Worker(node, sums) for each in answers for node, sums in zip(each.nodes, each.processes, strict=False)]
        workers = [each for each in answered if each.sums.samples]
        silent = sorted(set(nodes) - {each.node for each in answered})
        silent += [f"rank {each.sums.rank} on {each.node}" for each in answered if not each.sums.samples]
        if not workers:
            raise click.ClickException(NO_SAMPLES.format(listed(silent)))
        if silent:
            echo(f"Warning: {NO_SAMPLES.format(listed(silent))}", err=True)
        return Profile(workers)

    cli.show(cli.call(fetch))
