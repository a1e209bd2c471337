"""Computes the goodput of a job, and where its lost time has gone, from the lines of goodput_worker.py.

last step of a world ... workers started ... imported ... ready ... the same step again
                    between worlds       imports     restoring    repeated steps
"""

import re
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import fmean


@dataclass
class World:
    """Times are seconds since 1970, each that of the last worker."""

    ready: float
    first: int
    """The steps that it has begun with."""
    started: float
    imported: float
    finished: dict[int, float] = field(default_factory=dict)
    """By step."""


@dataclass
class Account:
    """Of a span of time. Seconds, unless the name says otherwise."""

    span: float
    step: float
    """The time of an undisturbed step, with its share of the checkpoints."""
    new_steps: int
    repeated_steps: list[int]
    """For each new world."""
    between_worlds: float
    imports: float
    restoring: float

    @property
    def lost(self) -> float:
        """The time that an undisturbed job would not have needed for the new steps."""
        return self.span - self.new_steps * self.step

    def __str__(self) -> str:
        return (
            f"{self.new_steps} new steps of {self.step:.4f} s, {self.lost:.2f} s lost: {self.between_worlds:.2f} between worlds,"
            f" {self.imports:.2f} imports, {self.restoring:.2f} restoring, steps repeated {self.repeated_steps}"
        )


def worlds_in(text: str) -> list[World]:
    """Those that have finished a step, the oldest first."""
    begun = re.findall(r"world ([\d.]+) from (\d+) started ([\d.]+) imported ([\d.]+);", text)
    worlds = {
        ready: World(float(ready), int(first), float(started), float(imported)) for ready, first, started, imported in begun
    }
    for ready, step, at in re.findall(r"world ([\d.]+) step (\d+) at ([\d.]+) pid \d+;", text):
        finished = worlds[ready].finished
        finished[int(step)] = max(float(at), finished.get(int(step), 0.0))
    return sorted((each for each in worlds.values() if each.finished), key=lambda each: each.ready)


def _undisturbed_step_s(worlds: list[World], save_every: int) -> float:
    """From all steps that follow another one of their world, so the baseline has the same load as the rest of the run."""
    plain: list[float] = []
    after_save: list[float] = []
    for world in worlds:
        for (step, at), (_, next_at) in pairwise(sorted(world.finished.items())):
            (plain if step % save_every else after_save).append(next_at - at)
    return (fmean(plain) * (save_every - 1) + fmean(after_save or plain)) / save_every


def account(worlds: list[World], begin: float, end: float, save_every: int) -> Account:
    """`worlds`: all of the run."""

    def highest(until: float) -> int:
        return max((step for world in worlds for step, at in world.finished.items() if at <= until), default=0)

    changes = [(old, new) for old, new in pairwise(worlds) if begin <= new.ready < end]
    return Account(
        span=end - begin,
        step=_undisturbed_step_s(worlds, save_every),
        new_steps=highest(end) - highest(begin),
        repeated_steps=[max(old.finished) - new.first for old, new in changes],
        between_worlds=sum(new.started - max(old.finished.values()) for old, new in changes),
        imports=sum(new.imported - new.started for _, new in changes),
        restoring=sum(new.ready - new.imported for _, new in changes),
    )
