"""The runs of goodput.py: the file that keeps them, and the tables of their medians and ranges."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import fmean, median

from benchmarks.goodput_account import Account

TARGETS = {
    "c10d": "keep c10d",
    "plain": "change the backend",
    "option": "change the backend, add `preload`",
    "raftkv": "use `checkpoint.steps`",
    "preloaded": "use `checkpoint.steps`, add `preload`",
    "save": "use `checkpoint.steps` with `survivors_save`, add `preload`",
    "stay": "use `checkpoint.steps` and `in_each_world`, add `preload`",
}
"""The names of the rows: what the user must do."""
HANG_S = 3
"""The limit for a step: `hang_timeout` with raftkv, the timeout of the collective with c10d."""
PARTS = ("limit for a step", "between worlds", "imports", "restoring", "repeated steps", "rest")


@dataclass(frozen=True)
class Run:
    """One job of one target."""

    target: str
    setting: str
    """The head of the tables. Only runs with the same one can be combined."""
    faults: list[str]
    accounts: list[Account]
    """One for the interval of each fault."""
    skipped_faults: int
    """Those that were due while the job had not recovered."""

    @property
    def lost_s(self) -> float:
        """Of all faults."""
        return sum(each.lost for each in self.accounts)

    @property
    def percent(self) -> float:
        """The goodput."""
        return 100 * (1 - self.lost_s / sum(each.span for each in self.accounts))

    @property
    def repeated_steps(self) -> list[int]:
        """For each fault."""
        return [sum(each.repeated_steps) for each in self.accounts]

    def lost_by(self, kind: str) -> float:
        """The mean seconds for a fault of this kind."""
        return fmean(each.lost for fault, each in zip(self.faults, self.accounts, strict=True) if fault == kind)

    def parts_s(self) -> list[float]:
        """The lost seconds, in the order of PARTS."""
        limits_s = HANG_S * self.faults.count("hang")
        known = [
            limits_s,
            sum(each.between_worlds for each in self.accounts) - limits_s,
            sum(each.imports for each in self.accounts),
            sum(each.restoring for each in self.accounts),
            sum(self.repeated_steps) * self.accounts[0].step,
        ]
        return [*known, self.lost_s - sum(known)]


def append_runs(path: Path, runs: Iterable[Run]) -> None:
    """One line of JSON for each."""
    with path.open("a") as file:
        file.writelines(f"{json.dumps(asdict(run))}\n" for run in runs)


def read_runs(path: Path) -> list[Run]:
    """Those of `append_runs`; none if the file is missing."""
    records = map(json.loads, path.read_text().splitlines() if path.exists() else ())
    return [Run(**record | {"accounts": [Account(**each) for each in record["accounts"]]}) for record in records]


def tables(runs: Sequence[Run]) -> str:
    """Two tables of medians: by fault, and by what the time was spent on. The runs have the same setting."""
    by_target = {target: own for target in TARGETS if (own := [run for run in runs if run.target == target])}
    kinds = list(dict.fromkeys(runs[0].faults))
    c10d_lost_s = median(run.lost_s for run in by_target["c10d"]) if "c10d" in by_target else None
    head = ["what the user must do", "of the undisturbed steps", "range", "runs", "seconds lost", "of c10d's loss"]
    by_fault = [[*head, *(f"for each {kind}" for kind in kinds), "steps repeated: mean", "most", "undisturbed step, ms"]]
    by_part = [["seconds lost", *PARTS]]
    notes = []
    for target, own in by_target.items():
        by_fault.append([TARGETS[target], *_figures(own, kinds, c10d_lost_s)])
        parts = zip(*(run.parts_s() for run in own), strict=True)
        by_part.append([TARGETS[target], *(f"{median(each):z.1f}" for each in parts)])
        if skipped := sum(run.skipped_faults for run in own):
            notes += ["", f"{TARGETS[target]}: {skipped} of the faults were left out, because the job had not recovered."]
    setting = f"{runs[0].setting} Each figure is the median of the runs, except for the range and the most steps."
    if len(runs) == len(by_target):
        setting = f"{runs[0].setting} One run of each row."
        by_fault = [[name, percent, *rest] for name, percent, _range, _runs, *rest in by_fault]
    return "\n".join([setting, "", *_table(by_fault), "", *_table(by_part), *notes])


def _figures(runs: Sequence[Run], kinds: Sequence[str], c10d_lost_s: float | None) -> list[str]:
    percents = [run.percent for run in runs]
    lost_s = median(run.lost_s for run in runs)
    return [
        f"{median(percents):.1f} %",
        f"{min(percents):.1f} to {max(percents):.1f}",
        str(len(runs)),
        f"{lost_s:.1f}",
        f"{100 * lost_s / c10d_lost_s:.0f} %" if c10d_lost_s else "",
        *(f"{median(run.lost_by(kind) for run in runs):.1f}" for kind in kinds),
        f"{median(fmean(run.repeated_steps) for run in runs):.1f}",
        str(max(max(run.repeated_steps) for run in runs)),
        f"{1000 * median(run.accounts[0].step for run in runs):.0f}",
    ]


def _table(rows: list[list[str]]) -> list[str]:
    head, *body = (f"| {' | '.join(row)} |".replace("|  |", "| |") for row in rows)
    return [head, f"|{'---|' * len(rows[0])}", *body]
