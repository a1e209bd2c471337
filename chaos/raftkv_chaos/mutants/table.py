"""Writes the results of a campaign: a summary for the manual, a table of all mutants, and found.toml for replaying."""

import json
import tomllib
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median
from textwrap import fill

from raftkv_chaos.mutants.campaign import Find, MutantOutcome
from raftkv_chaos.mutants.catalogue import GROUPS, IMPOSSIBLE, MUTANTS
from raftkv_chaos.mutants.finders import FINDERS
from raftkv_chaos.mutants.mutant import Impossible

FOUND = Path(__file__).with_name("found.toml")
HEAD = """\
# Results of the planted bugs

`make mutants` writes this page, and `build/mutants.md` with the check and the seed that found each [planted bug](chaos.md#planted-bugs).
"""
LINE_LENGTH = 140


def summary(outcomes: Sequence[MutantOutcome]) -> str:
    """Counts for each group, with the seeds and the processor time that were needed."""
    lines = [
        "| group | planted | found | not found | equivalent | seeds, median | seeds, most | CPU s |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for letter, name in GROUPS.items():
        group = [outcome for outcome in outcomes if outcome.mutant.id.startswith(letter)]
        if group:
            lines.append(_counts(name, group))
    lines.append(_counts("all", outcomes))
    return "\n".join(lines) + "\n"


def _counts(name: str, group: Sequence[MutantOutcome]) -> str:
    found = sum(outcome.find is not None for outcome in group)
    equivalent = sum(outcome.find is None and bool(outcome.mutant.equivalent) for outcome in group)
    tried = [outcome.seeds for outcome in group if outcome.find is not None] or [0]
    figures = f"{median(tried):.0f} | {max(tried)} | {sum(outcome.seconds for outcome in group):.0f}"
    return f"| {name} | {len(group)} | {found} | {len(group) - found - equivalent} | {equivalent} | {figures} |"


def table(outcomes: Iterable[MutantOutcome]) -> str:
    """Returns a table of all mutants, and one of the bugs that cannot be planted."""
    lines = ["| id | planted bug | found by | seed | seeds tried | CPU s |", "|---|---|---|---|---|---|", *map(_row, outcomes)]
    lines += ["", "| id | bug | why it cannot be planted |", "|---|---|---|", *map(_impossible, IMPOSSIBLE)]
    return "\n".join(lines) + "\n"


def _row(outcome: MutantOutcome) -> str:
    mutant, find = outcome.mutant, outcome.find
    if find is None:
        by = f"equivalent: {mutant.equivalent}" if mutant.equivalent else "**not found**"
        seed = ""
    else:
        by = f"{find.finder}: {find.where} {find.what}".rstrip()
        seed = str(find.seed)
    return f"| {mutant.id} | {_cell(mutant.title)} | {_cell(by)} | {seed} | {outcome.seeds} | {outcome.seconds:.1f} |"


def _impossible(one: Impossible) -> str:
    return f"| {one.id} | {_cell(one.title)} | {_cell(one.reason)} |"


def _cell(text: str) -> str:
    return text.replace("|", "\\|").replace("\n", " ").replace("<", "&lt;")


def finders_table() -> str:
    """Returns the finders and what they run."""
    return "\n".join(["| finder | runs |", "|---|---|", *(f"| `{name}` | {what} |" for name, what in FINDERS.items())]) + "\n"


def page(outcomes: Sequence[MutantOutcome]) -> str:
    """Returns the text of docs/mutants.md."""
    found = Counter(outcome.mutant.id[0] for outcome in outcomes if outcome.find is not None)
    groups = ", ".join(f"{name} {found[letter]}" for letter, name in GROUPS.items() if found[letter])
    text = f"Of {len(outcomes)} bugs, the checks find {found.total()}: {groups}."
    if missed := [outcome.mutant.id for outcome in outcomes if outcome.find is None]:
        text += f" Not found: {', '.join(missed)}."
    return f"{HEAD}\n{fill(text, LINE_LENGTH)}\n"


def report(outcomes: Sequence[MutantOutcome]) -> str:
    """Returns the text of build/mutants.md."""
    return "\n".join(["# All planted bugs\n", summary(outcomes), finders_table(), table(outcomes)])


def save_finds(outcomes: Iterable[MutantOutcome], path: Path = FOUND) -> list[MutantOutcome]:
    """Updates found.toml, where finds of mutants that were not tried stay. Returns the latest outcomes of all mutants."""
    latest = {outcome.mutant.id: outcome for outcome in load_outcomes(path)} | {
        outcome.mutant.id: outcome for outcome in outcomes
    }
    lines = ["# What found each mutant first: `raftkv-chaos mutants` writes this file.\n"]
    for identifier, outcome in sorted(latest.items()):
        find = outcome.find
        if find is not None:
            lines.append(f"\n[{identifier}]\nfinder = {_text(find.finder)}\nseed = {find.seed}\n")
            lines.append(f"where = {_text(find.where)}\nwhat = {_text(find.what)}\n")
            lines.append(f"seeds = {outcome.seeds}\nseconds = {outcome.seconds:.1f}\n")
    path.write_text("".join(lines))
    return [latest[mutant.id] for mutant in MUTANTS if mutant.id in latest]


def load_outcomes(path: Path = FOUND) -> list[MutantOutcome]:
    """Returns the outcomes of the mutants that were found, in the order of the catalogue."""
    finds = tomllib.loads(path.read_text()) if path.exists() else {}
    outcomes: list[MutantOutcome] = []
    for mutant in MUTANTS:
        if mutant.id in finds:
            find = finds[mutant.id]
            seeds, seconds = find.pop("seeds"), find.pop("seconds")
            outcomes.append(MutantOutcome(mutant, Find(**find), seeds, seconds))
    return outcomes


def load_finds(path: Path = FOUND) -> dict[str, Find]:
    """Returns the finds by the id of the mutant."""
    return {outcome.mutant.id: outcome.find for outcome in load_outcomes(path) if outcome.find is not None}


def _text(text: str) -> str:
    """Returns a TOML string: JSON's escapes are valid in TOML."""
    return json.dumps(text, ensure_ascii=True).replace("\\u007f", "\\u007F")
