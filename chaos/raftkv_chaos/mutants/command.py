"""`raftkv-chaos mutants`: plants each bug of the catalogue and reports what finds it."""

import asyncio
from pathlib import Path

import click

from raftkv_chaos.mutants.campaign import CampaignError, MutantOutcome, SearchBudget, campaign
from raftkv_chaos.mutants.catalogue import MUTANTS
from raftkv_chaos.mutants.hunt import ROOT
from raftkv_chaos.mutants.mutant import Mutant
from raftkv_chaos.mutants.table import load_finds, page, report, save_finds, summary

DEFAULTS = SearchBudget()
REPORT = ROOT / "build" / "mutants.md"

EXAMPLES = """
\b
Examples:
  raftkv-chaos mutants --only R3,W --jobs 4   the bug R3, and all of watches
  raftkv-chaos mutants --kept                 only the seeds that found the bugs before
  raftkv-chaos mutants --only D4 --write docs/mutants.md
"""


@click.command("mutants", epilog=EXAMPLES)
@click.option("--only", default="", help="Comma-separated ids or their first letters, such as R3,W,K1b.  [default: all]")
@click.option("--budget", default=DEFAULTS.seeds, show_default=True, help="Seeds for each mutant and finder.")
@click.option("--seconds", default=DEFAULTS.finder_s, show_default=True, help="Processor time for each mutant and finder.")
@click.option("--first-seed", default=0, show_default=True, help="The first seed.")
@click.option("--kept", is_flag=True, help="Try only the seeds that found the bugs before.")
@click.option("--jobs", default=2, show_default=True, help="Worker processes.")
@click.option(
    "--write",
    "page_path",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write a summary to this page, all results to build/mutants.md, and the seeds to found.toml. Mutants that are not tried "
    "keep their last result.",
)
def mutants(*, only: str, budget: int, seconds: float, first_seed: int, kept: bool, jobs: int, page_path: Path | None) -> None:
    """Plant each bug of the catalogue, one at a time, and report what finds it.

    Needs a checkout of the repository. Exits with 1 if a bug is not found.
    """
    if not (ROOT / "tests" / "server" / "raft").is_dir():
        raise click.ClickException("run this command in a checkout of the repository: some bugs are found by the test suite")
    chosen = _chosen(only)
    if kept and page_path is not None:
        raise click.UsageError("--kept and --write exclude each other")
    on_outcome = _Progress(len(chosen))
    limits = SearchBudget(seeds=budget, finder_s=seconds)
    try:
        finds = load_finds() if kept else None
        outcomes = asyncio.run(campaign(chosen, limits, jobs=jobs, on_outcome=on_outcome, first_seed=first_seed, kept=finds))
    except* CampaignError as errors:
        raise click.ClickException(str(errors.exceptions[0])) from None
    click.echo("\n" + summary(outcomes))
    if page_path is not None:
        latest = save_finds(outcomes)
        page_path.write_text(page(latest))
        REPORT.parent.mkdir(exist_ok=True)
        REPORT.write_text(report(latest))
    if any(outcome.find is None and not outcome.mutant.equivalent for outcome in outcomes):
        raise SystemExit(1)


def _chosen(only: str) -> list[Mutant]:
    names = [name.strip() for name in only.split(",") if name.strip()]
    if not names:
        return list(MUTANTS)
    known = {mutant.id for mutant in MUTANTS}
    chosen = [mutant for mutant in MUTANTS if mutant.id in names or mutant.id[0] in names]
    unknown = [name for name in names if name not in known and not any(identifier[0] == name for identifier in known)]
    if unknown:
        raise click.BadParameter(f"unknown mutants: {', '.join(unknown)}", param_hint="--only")
    return chosen


class _Progress:
    """Prints a line for each mutant."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._done = 0

    def __call__(self, outcome: MutantOutcome) -> None:
        self._done += 1
        find, mutant = outcome.find, outcome.mutant
        if find is not None:
            verdict = f"found by {find.finder} at seed {find.seed}: {find.where} {find.what}"
        else:
            verdict = f"equivalent: {mutant.equivalent}" if mutant.equivalent else "NOT FOUND"
        click.echo(
            f"[{self._done}/{self._total}] {mutant.id:5} {mutant.title} - {verdict} ({outcome.seeds} seeds, {outcome.seconds:.1f} s)"
        )
        if outcome.broken:
            click.echo(f"        the edit no longer fits: {outcome.broken}")
        for false_find in outcome.false_finds:
            click.echo(f"        also found WITHOUT the mutant: {false_find}")
