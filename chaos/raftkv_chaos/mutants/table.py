"""Writes the results of a campaign: a summary for the manual, a table of all mutants, and found.toml for replaying."""

import json
import os
import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import median
from textwrap import fill

from raftkv_chaos.mutants.campaign import Find, MutantOutcome
from raftkv_chaos.mutants.catalogue import GROUPS, IMPOSSIBLE, MUTANTS
from raftkv_chaos.mutants.finders import FINDERS, KINDS, kind_of
from raftkv_chaos.mutants.mutant import Impossible

FOUND = Path(__file__).with_name("found.toml")
HEAD = """\
# Results of the planted bugs

`make mutants` writes this page, and `build/mutants.md` with the check and the seed that found each [planted bug](simulator.md#mutation-testing-with-planted-bugs)."""
FOOT = """\
A bug counts for the first check that found it, although other checks may find it, too. The *simulator* runs its general workloads, and
knows nothing of the bug. The *rigs* run the Raft module alone through random elections and messages that are too rare in whole clusters. The *tests*
are those of the test suite, and `build/mutants.md` names the one that failed.

The counts come from the latest search for each bug. A seed may draw another run after the code has changed, so only
a new campaign shows that a bug is still found. The last whole campaign ran on version 0.9.
"""
LINE_LENGTH = 140


def summary(outcomes: Sequence[MutantOutcome]) -> str:
    """Counts for each group, with the seeds and the processor time that were needed."""
    lines = [
        "| group | planted | found | not found | equivalent | seeds, median | seeds, most | CPU s |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for letter, name in GROUPS.items():
        group = [outcome for outcome in outcomes if re.match(rf"{letter}\d", outcome.mutant.id)]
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
        by = f"{find.finder}: {find.what}"
        seed = str(find.seed)
    if not outcome.verified:
        by, seed = "**not verified**", ""
    return f"| {mutant.id} | {_cell(mutant.title)} | {_cell(by)} | {seed} | {outcome.seeds} | {outcome.seconds:.1f} |"


def _impossible(one: Impossible) -> str:
    return f"| {one.id} | {_cell(one.title)} | {_cell(one.reason)} |"


def _cell(text: str) -> str:
    return text.replace("|", "\\|").replace("\n", " ").replace("<", "&lt;")


def finders_table() -> str:
    """Returns the finders and what they run."""
    return "\n".join(["| finder | runs |", "|---|---|", *(f"| `{name}` | {what} |" for name, what in FINDERS.items())]) + "\n"


def page(outcomes: Sequence[MutantOutcome]) -> str:
    """Returns the text of docs/internals/mutants.md."""
    found = Counter((one.mutant.id[0], kind_of(one.find.finder)) for one in outcomes if one.verified and one.find is not None)
    planted = Counter(one.mutant.id[0] for one in outcomes)
    rows = {name: [planted[letter], *(found[letter, kind] for kind in KINDS[::-1])] for letter, name in GROUPS.items()}
    rows["all"] = total = [sum(column) for column in zip(*rows.values(), strict=True)]
    text = "Of {} bugs, the checks find {found}: the simulator {}, the rigs {} and the tests {}.".format(
        *total, found=found.total()
    )
    if missed := [one.mutant.id for one in outcomes if one.verified and one.find is None]:
        text += f" Not found: {', '.join(missed)}."
    if unverified := [one.mutant.id for one in outcomes if not one.verified]:
        text += f" Not verified, because the latest campaign has not reached them: {', '.join(unverified)}."
    lines = ["| group | planted | by the simulator | by rigs | by tests |", "|---|---|---|---|---|"]
    lines += [f"| {' | '.join(map(str, (name, *counts)))} |" for name, counts in rows.items() if counts[0]]
    return "\n\n".join([HEAD, fill(text, LINE_LENGTH), "\n".join(lines), FOOT])


def report(outcomes: Sequence[MutantOutcome]) -> str:
    """Returns the text of build/mutants.md."""
    verified = [outcome for outcome in outcomes if outcome.verified]
    return "\n".join(["# All planted bugs\n", summary(verified), finders_table(), table(outcomes)])


def save_record(outcomes: Iterable[MutantOutcome], path: Path = FOUND) -> None:
    """Writes found.toml in one step, so that an interrupted campaign leaves a whole file."""
    lines = ["# The latest result for each planted bug: `raftkv-chaos mutants --write` writes this file."]
    for outcome in outcomes:
        fields: dict[str, object] = {} if outcome.verified else {"verified": False}
        fields |= {"seeds": outcome.seeds, "seconds": round(outcome.seconds, 1)}
        fields |= asdict(outcome.find) if outcome.find is not None else {}
        pairs = (f"{name} = {json.dumps(value)}" for name, value in fields.items())  # JSON's escapes are valid in TOML
        lines.append(f"{outcome.mutant.id} = {{ {', '.join(pairs)} }}")
    draft = path.with_suffix(f".{os.getpid()}.new")
    draft.write_text("\n".join(lines) + "\n")
    draft.replace(path)


def load_record(path: Path = FOUND) -> dict[str, MutantOutcome]:
    """Returns the latest outcome of each mutant by its id, in the order of the catalogue. New mutants are not verified."""
    lines = tomllib.loads(path.read_text()) if path.exists() else {}
    record = {}
    for mutant in MUTANTS:
        line = lines.get(mutant.id, {"verified": False, "seeds": 0, "seconds": 0.0})
        find = Find(line["finder"], line["seed"], line["what"]) if "finder" in line else None
        record[mutant.id] = MutantOutcome(mutant, find, line["seeds"], line["seconds"], line.get("verified", True))
    return record
