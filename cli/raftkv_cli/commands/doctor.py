"""`raftkv doctor`: checks a cluster and advises what to do about each problem."""

import json
import shutil
import sys
import textwrap
from collections.abc import Iterable, Iterator
from datetime import datetime

import click

from raftkv._cluster.health_rules import Finding, Severity
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.terminal import visible
from raftkv_cli.inspection import cluster_checks, member_checks
from raftkv_cli.inspection.facts import ClusterFacts
from raftkv_cli.inspection.gather import inspect_cluster, inspect_own_certificate
from raftkv_cli.inspection.jobs import inspect_closed_jobs, inspect_jobs
from raftkv_cli.inspection.queues import inspect_queues
from raftkv_cli.processes.signals import run_interruptible

COLOURS = {Severity.CRITICAL: "red", Severity.WARNING: "yellow", Severity.NOTE: "cyan"}


@click.command(
    "doctor",
    cls=Command,
    examples="""
    raftkv doctor
    raftkv --endpoints 10.0.0.1:2379 doctor -w json
    """,
)
@click.option("--hashes/--no-hashes", default=True, help="Compare the data of the members, which causes some load.")
@with_cli_context
def doctor(cli: CliContext, /, *, hashes: bool) -> None:
    """Check the cluster for problems, and advise what to do.

    Queries every member and changes nothing. The exit code is 1 if there are findings other than notes.
    """
    if cli.settings.write_out not in {"simple", "json"}:
        raise click.UsageError("doctor supports the formats simple and json")
    with cli.working_on("inspecting"):
        cluster = run_interruptible(inspect_cluster(cli, hashes=hashes))
        findings = diagnose(cluster, inspect_own_certificate(cli, cluster.now_s))
        if (leader := cluster.leader) is not None:
            assert leader.status is not None
            if any(finding.check == "near-quota" for finding in findings):
                findings += run_interruptible(inspect_closed_jobs(cli, leader.status.dbSize))
            findings += run_interruptible(inspect_jobs(cli))
            findings += run_interruptible(inspect_queues(cli, leader.metrics))
    if cli.settings.write_out == "json":
        click.echo(json.dumps([_row(finding) for finding in findings]))
    else:
        _print(cluster, findings)
        if sys.stdout.isatty() and (comparison := last_comparison(cluster)):
            click.echo(comparison)
    if any(finding.severity != Severity.NOTE for finding in findings):
        raise click.exceptions.Exit(1)


def diagnose(cluster: ClusterFacts, local: Iterable[Finding] = ()) -> list[Finding]:
    """Runs all checks; returns their findings and the `local` ones, most severe first."""
    found = [finding for check in (*cluster_checks.CHECKS, *member_checks.CHECKS) for finding in check(cluster)]
    order = list(Severity)
    return sorted([*found, *local], key=lambda finding: order.index(finding.severity))


def last_comparison(cluster: ClusterFacts) -> str:
    """A line about the members' own corruption check; empty if none reports it."""
    completed = [
        (at, int(facts.metrics.value("raftkv_corruption_check_members")))
        for facts in cluster.responding
        if facts.metrics is not None
        for _, at in facts.metrics.each("raftkv_corruption_check_timestamp_seconds")
    ]
    if not completed:
        return ""
    at, members = max(completed)
    if not members:
        return "no corruption check has completed since the members started"
    when = datetime.fromtimestamp(at).astimezone().isoformat(" ", "seconds")
    return f"the data of {members} {'member' if members == 1 else 'members'} was last compared at {when}"


def _row(finding: Finding) -> dict[str, str]:
    return {
        "severity": finding.severity.value,
        "check": finding.check,
        "subject": finding.subject,
        "problem": finding.problem,
        "advice": finding.advice,
    }


def wrapped(findings: list[Finding], width: int) -> Iterator[str]:
    """Yields lines for a terminal. Members with the same problem share a line, and problems with the same advice share that."""
    groups: dict[tuple[Severity, str, str], dict[str, list[str]]] = {}
    for finding in findings:
        problems = groups.setdefault((finding.severity, finding.check, finding.advice), {})
        problems.setdefault(finding.text, []).append(finding.subject)

    def wrap(text: str, first: str, rest: str) -> list[str]:
        return textwrap.wrap(
            visible(text), width, initial_indent=first, subsequent_indent=rest, break_long_words=False, break_on_hyphens=False
        )

    for (severity, check, advice), problems in groups.items():
        word = severity.value.upper()
        for problem, subjects in problems.items():
            first, *more = wrap(f"{word} {check}: {', '.join(subjects)}: {problem}", "", "  ")
            yield click.style(word, fg=COLOURS[severity], bold=True) + first.removeprefix(word)
            yield from more
        yield from wrap(advice, "    ", "    ")


def _print(cluster: ClusterFacts, findings: list[Finding]) -> None:
    if sys.stdout.isatty():
        for line in wrapped(findings, shutil.get_terminal_size().columns):
            click.echo(line)
    else:
        for finding in findings:
            click.echo(
                f"{finding.severity.value.upper()} {finding.check}: {finding.subject}: {finding.problem}\n    {finding.advice}"
            )
    responses = f"{len(cluster.responding)} of {len(cluster.members)} members responded"
    checks = len(cluster_checks.CHECKS) + len(member_checks.CHECKS)
    found = {0: "nothing found", 1: "1 finding"}.get(len(findings), f"{len(findings)} findings")
    click.echo(f"{responses}; {checks} groups of checks; {found}")
