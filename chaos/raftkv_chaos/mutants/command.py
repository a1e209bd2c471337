"""`raftkv-chaos mutants`: plants each bug of the catalogue and reports what finds it."""

import asyncio
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import TextIO

import click

from raftkv_chaos.mutants.campaign import CampaignError, Find, MutantOutcome, SearchBudget, campaign
from raftkv_chaos.mutants.finders import FINDERS
from raftkv_chaos.mutants.hunt import ROOT
from raftkv_chaos.mutants.mutant import Mutant, load_mutants
from raftkv_chaos.mutants.table import load_record, page, report, save_record, summary

DEFAULTS = SearchBudget()
REPORT = ROOT / "build" / "mutants.md"

EXAMPLES = """
\b
Examples:
  raftkv-chaos mutants --only R3,W --jobs 4   the bug R3, and all of watches
  raftkv-chaos mutants --kept                 only the seeds that found the bugs before
  raftkv-chaos mutants --shard 2/4            the second of four parts
  raftkv-chaos mutants --write docs/internals/mutants.md --resume
  raftkv-chaos mutants --plant bugs.toml --seconds 300

\b
A file for --plant has a table for each bug:
  [stale-read]
  module = "raftkv/server/replica/read_index.py"
  scope = "ReadIndexWaiters.confirmed"  # optional
  old = "if index <= applied:"
  new = "if index:"
"""


@click.command("mutants", epilog=EXAMPLES, short_help="Plant known bugs, and report which test finds each.")
@click.option("--only", default="", help="Comma-separated ids or their first letters, such as R3,W,K1b.  [default: all]")
@click.option("--shard", default="1/1", metavar="K/N", help="Hunt only every Nth bug, starting with the Kth.")
@click.option("--plant", type=click.File(encoding="utf-8-sig"), help="Hunt the bugs of this file instead of the catalogue's.")
@click.option(
    "--finder",
    "finders",
    multiple=True,
    metavar="NAME",
    help=f"Use this finder instead of each bug's own: {', '.join(FINDERS)} or tests:PATH. Can be repeated.  [default with --plant: all]",
)
@click.option("--budget", default=DEFAULTS.seeds, show_default=True, help="Seeds for each mutant and finder.")
@click.option("--seconds", default=DEFAULTS.finder_s, show_default=True, help="Processor time for each mutant and finder.")
@click.option("--first-seed", type=int, help="Search from this seed, and do not try the recorded seeds first.")
@click.option("--kept", is_flag=True, help="Try only the seeds that found the bugs before.")
@click.option("--resume", is_flag=True, help="Skip the bugs that the latest campaign with --write has found.")
@click.option("--jobs", default=2, type=click.IntRange(min=1), show_default=True, help="Worker processes.")
@click.option(
    "--write",
    "page_path",
    type=click.Path(dir_okay=False, path_type=Path),
    help="After each bug, write a summary to this page, all results to build/mutants.md, and the seeds to found.toml. The chosen "
    "bugs count as not verified until they are tried, and the others keep their last result.",
)
def mutants(
    *,
    only: str,
    shard: str,
    plant: TextIO | None,
    finders: tuple[str, ...],
    budget: int,
    seconds: float,
    first_seed: int | None,
    kept: bool,
    resume: bool,
    jobs: int,
    page_path: Path | None,
) -> None:
    """Plant each bug of the catalogue, one at a time, and report what finds it.

    The bugs that were quickest to find come first, each with the seed that found it before. If that seed is stale, the search
    goes on with others. Needs a checkout of the repository. Exits with 1 if a bug is not found.
    """
    if not (ROOT / "tests" / "server" / "raft").is_dir():
        raise click.ClickException("run this command in a checkout of the repository: some bugs are found by the test suite")
    if kept and page_path is not None:
        raise click.UsageError("--kept and --write exclude each other")
    if plant is not None and (kept or resume or page_path is not None):
        raise click.UsageError("the bugs of --plant have no record, so --kept, --resume and --write do not apply")
    record = load_record() if plant is None else {mutant.id: MutantOutcome(mutant) for mutant in _read(plant)}
    chosen = [one for one in _chosen(record, only)[_shard(shard)] if not (resume and one.verified and one.find)]
    chosen.sort(key=lambda one: (one.find is None, one.seconds))
    recorded = {one.mutant.id: one.find for one in chosen if one.find and (kept or (first_seed is None and not finders))}
    hunted = [replace(one.mutant, finders=_checked(finders) or one.mutant.finders) for one in chosen]

    def on_outcome(outcome: MutantOutcome) -> None:
        _print(outcome, f"[{next(done)}/{len(chosen)}]")
        _write([outcome], page_path)

    done = count(1)
    _write([replace(one, verified=False) for one in chosen], page_path)
    limits = SearchBudget(seeds=0 if kept else budget, first_seed=first_seed or 0, finder_s=seconds)
    try:
        outcomes = asyncio.run(campaign(hunted, limits, jobs=jobs, on_outcome=on_outcome, recorded=recorded))
    except* CampaignError as errors:
        raise click.ClickException(str(errors.exceptions[0])) from None
    click.echo("\n" + summary(outcomes))
    if stale := ",".join(one.mutant.id for one in outcomes if _is_stale(recorded.get(one.mutant.id), one.find)):
        advice = "" if page_path else ". Renew them with --only and --write."
        click.echo(f"Stale seeds, which no longer find their bug: {stale}{advice}")
    if any(outcome.find is None and not outcome.mutant.equivalent for outcome in outcomes):
        raise SystemExit(1)


def _read(file: TextIO) -> list[Mutant]:
    try:
        return load_mutants(file.read())
    except UnicodeDecodeError:
        raise click.ClickException(f"{file.name}: save the file as UTF-8") from None
    except (ValueError, RecursionError) as error:
        raise click.ClickException(f"{file.name}: {error}") from None


def _chosen(record: Mapping[str, MutantOutcome], only: str) -> list[MutantOutcome]:
    names = [name.strip() for name in only.split(",") if name.strip()]
    if unknown := [name for name in names if not any(name in {identifier, identifier[:1]} for identifier in record)]:
        raise click.BadParameter(f"unknown mutants: {', '.join(unknown)}", param_hint="--only")
    return [one for identifier, one in record.items() if not names or identifier in names or identifier[:1] in names]


def _shard(text: str) -> slice:
    match = re.fullmatch(r"(\d{1,9})/(\d{1,9})", text)
    if match is None or not 1 <= int(match[1]) <= int(match[2]):
        raise click.BadParameter(f"{text} is not K/N with K from 1 to N, such as 2/4", param_hint="--shard")
    return slice(int(match[1]) - 1, None, int(match[2]))


def _is_stale(recorded: Find | None, find: Find | None) -> bool:
    return recorded is not None and (find is None or (find.finder, find.seed) != (recorded.finder, recorded.seed))


def _checked(finders: tuple[str, ...]) -> tuple[str, ...]:
    for name in finders:
        if name not in FINDERS and not (name.startswith("tests:") and (ROOT / name[6:].partition("::")[0]).exists()):
            raise click.BadParameter(
                f"{name} is not {', '.join(FINDERS)} or tests:PATH with a path that exists", param_hint="--finder"
            )
    return finders


def _write(outcomes: Iterable[MutantOutcome], page_path: Path | None) -> None:
    if page_path is not None:
        latest = list((load_record() | {outcome.mutant.id: outcome for outcome in outcomes}).values())
        page_path.write_text(page(latest))
        save_record(latest)
        REPORT.parent.mkdir(exist_ok=True)
        REPORT.write_text(report(latest))


def _print(outcome: MutantOutcome, progress: str) -> None:
    find, mutant = outcome.find, outcome.mutant
    if find is not None:
        verdict = f"found by {find.finder} at seed {find.seed}: {find.what}"
    else:
        verdict = f"equivalent: {mutant.equivalent}" if mutant.equivalent else "NOT FOUND"
    click.echo(f"{progress} {mutant.id:5} {mutant.title} - {verdict} ({outcome.seeds} seeds, {outcome.seconds:.1f} s)")
    if outcome.broken:
        click.echo(f"        the edit no longer fits: {outcome.broken}")
    for find in outcome.false_finds:
        click.echo(f"        also found WITHOUT the mutant: {find.finder} {find.seed}: {find.what}")
