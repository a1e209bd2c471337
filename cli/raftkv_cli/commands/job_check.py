"""`raftkv job check`: preflight checks of this machine."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import click
from google.protobuf.message import Message

from raftkv.errors import JobNotFoundError, NodeUnfitError
from raftkv.pb import rendezvous as pb
from raftkv.preflight import CheckResult, failures, parse_checks, run_checks
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.printable import Field, OutputStyle, Tabular, columns
from raftkv_cli.options.parameter_types import DurationType

if TYPE_CHECKING:
    from raftkv.client import Client

MAX_REASON = 1000


@dataclass(frozen=True, slots=True)
class CheckResults(Tabular):
    """Results of the checks."""

    results: Sequence[CheckResult]
    message: Message = field(default_factory=pb.ListResponse)
    """Empty, because no response of the cluster belongs to the results."""

    def table(self) -> tuple[list[str], list[list[str]]]:
        rows = [
            [result.check, "pass" if result.passed else "FAIL", f"{result.seconds:.1f}s", result.text]
            for result in self.results
        ]
        return ["CHECK", "RESULT", "TOOK", "FOUND"], rows

    def lines(self, style: OutputStyle) -> Iterator[bytes]:  # noqa: ARG002 - nothing to choose
        names, rows = self.table()
        yield from columns([names, *rows])
        for result in self.results:
            if result.output and not result.passed:
                yield b""
                yield f"{result.check} reported:".encode()
                yield result.output.encode()

    def fields(self) -> Iterator[Field]:
        for result in self.results:
            yield from (("Check", result.check), ("Passed", result.passed), ("Found", result.text))

    def value(self) -> object:
        return [
            {
                "check": each.check,
                "passed": each.passed,
                "seconds": round(each.seconds, 3),
                "found": each.text,
                "output": each.output,
            }
            for each in self.results
        ]


@click.command(
    "check",
    cls=Command,
    tabular=True,
    examples="""
    raftkv job check --check gpu:8 --check 'disk:/ckpt?free_gib=500&write_mib_s=200' --check network
    raftkv job check mnist --node node-7 --check 'command:/opt/check.sh --quick' --cool-down 1h
    """,
)
@click.argument("name", metavar="[JOB]", required=False)
@click.option(
    "--check",
    "checks",
    multiple=True,
    help="gpu[:COUNT], disk:FOLDER, network or command:WORDS; may be repeated.  [default: gpu and network]",
)
@click.option("--node", default="", help="Node of the job that runs on this machine; it is excluded if a check fails.")
@click.option(
    "--cool-down",
    type=DurationType(may_be_zero=True, bare="s"),
    default="10m",
    show_default=True,
    help="Duration of the exclusion; 0s: until the node is readmitted.",
)
@with_cli_context
def check(cli: CliContext, /, *, name: str | None, checks: Sequence[str], node: str, cool_down: float) -> None:
    """Check whether this machine is ready for training. The exit code is 1 if a check fails."""
    if node and not name:
        raise click.UsageError("--node needs the name of a job")
    specs = checks if any(checks) else ["gpu", "network"]
    for spec in specs:  # each by itself: a quote in one must not pair with a quote in the next
        parse_checks(spec)

    async def run(client: Client) -> list[CheckResult]:
        nodes = (await client.rendezvous(name).world()).nodes if name else ()
        peers = [peer.address for peer in nodes if peer.node != node]
        return await run_checks(
            [each for spec in specs for each in parse_checks(spec, endpoints=client.endpoints, peers=peers)]
        )

    results = cli.call(run)
    cli.show(CheckResults(results))
    if problems := failures(results):
        if name and node:
            reason = "; ".join(problems)[:MAX_REASON]
            with suppress(JobNotFoundError):
                cli.call(lambda client: client.rendezvous(name).exclude(node, reason, cool_down=cool_down))
        raise NodeUnfitError(name or "", node or "this machine", problems)
