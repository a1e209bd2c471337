"""Finds the first difference between a run and an undisturbed one.

An update is compared in the order of cause and effect, so the first quantity that differs points to what was lost:

    weights before it -> learning rates -> samples -> gradients -> weights after it -> other tensors -> averages
"""

import math
from collections import ChainMap, Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from itertools import pairwise
from typing import NamedTuple

from raftkv_chaos.rehearse.trace import Sketch, Update, WorldUpdate

SAME_GRADIENT = 1e-4
"""Gradients that are this close come from the same samples, however those were padded or laid out."""
NEGLIGIBLE_GRADIENT = 1e-5
"""A parameter with less than this part of the whole gradient has only rounding errors, which Adam scales up to full steps."""
FLOAT32_EPSILON = 2**-23
DRIFT_OF_AVERAGES = 10
"""A multiple of the weights' difference. Sketches only estimate that, and it may have been larger in earlier steps."""

Sketches = Mapping[str, Sketch]


class Quantity(StrEnum):
    """What can differ."""

    STEPS = "steps"
    RESTORED = "weights before the step"
    RATE = "learning rate"
    SCHEDULER = "scheduler's position"
    COUNT = "number of samples"
    REPEATS = "repeated samples"
    SAMPLES = "samples"
    REPLICAS = "replicas"
    DRAWS = "random draws"
    GRADIENTS = "gradients"
    WEIGHTS = "weights"
    OTHERS = "untrained tensors"
    AVERAGES = "averaged weights"


OF_VALUES = frozenset(
    {Quantity.RESTORED, Quantity.DRAWS, Quantity.GRADIENTS, Quantity.WEIGHTS, Quantity.OTHERS, Quantity.AVERAGES}
)
"""These follow from the samples and from random draws."""


class Difference(NamedTuple):
    """In one update."""

    step: int
    quantity: Quantity
    detail: str

    def __str__(self) -> str:
        return f"step {self.step}, {self.quantity}: {self.detail}"


class Comparison:
    """Compares runs with an undisturbed one."""

    def __init__(self, reference: Sequence[WorldUpdate], tolerance: float) -> None:
        """`tolerance`: a part of a gradient's norm, and of the distance that the weights have moved; 0: equal bits."""
        self._reference = {(update.step, update.number): update for update in reference}
        self._tolerance = tolerance
        self._replicated = all(each.weights == update.ranks[0].weights for update in reference for each in update.ranks)
        drawn = [sample for update in reference if update.number == 0 for sample in samples_of(update).elements()]
        self._repeats_samples = len(set(drawn)) < 0.9 * len(drawn)
        self._draws = draws_in_steps(reference)
        indices = [_indices(update) for update in reference if update.number == 0]
        self._has_indices = sum(old != new for old, new in pairwise(indices)) > len(indices) / 2
        """Otherwise the program's loaders, if it has any, are not the source of its batches."""
        self._moved: dict[tuple[int, int], float] = {}
        self._first_others = ChainMap(*(update.ranks[0].others for update in reference))
        self._trained = {name for update in reference for name in update.ranks[0].weights}
        self._significant: set[str] = set()
        moved = 0.0
        for place, update in self._reference.items():
            self._moved[place] = moved = moved + max(_distance(each.before, each.weights) for each in update.ranks)
            for each in update.ranks:
                least = NEGLIGIBLE_GRADIENT * _norm(each.gradients)
                self._significant |= {n for n in each.weights if not 0 < math.hypot(*each.gradients.get(n, [])) < least}

    def first(self, run: Sequence[WorldUpdate], ignored: Collection[Quantity] = ()) -> Difference | None:
        """Steps that a later world has repeated are compared each time."""
        return next((each for each in self._differences(run) if each.quantity not in ignored), None)

    def first_without_draws(self, run: Sequence[WorldUpdate], step: int) -> Difference | None:
        """For a run that has other random numbers from this step on. Compares the state before it, and then rates and indices."""
        update = next(each for each in reversed(run) if (each.step, each.number) == (step, 0))
        old = self._reference[step, 0].ranks[0]
        new = update.ranks[0]
        if detail := _furthest(old.moments, new.moments, self._tolerance * _norm(old.moments), "the optimizer's "):
            return Difference(step, Quantity.WEIGHTS, detail)
        parameters = {name: each for name, each in old.others.items() if name.partition(" ")[0] not in old.buffers}
        if name := self._others(replace(old, others=parameters), new):
            return Difference(step, Quantity.OTHERS, name)
        first = self._reference[min(self._reference)].ranks[0]
        if {*new.generators} & {*first.generators} - {*old.generators}:
            return Difference(step, Quantity.DRAWS, "they repeat those of the first step")
        return self.first(run, OF_VALUES)

    def _differences(self, run: Sequence[WorldUpdate]) -> Iterator[Difference]:
        first_steps = {sample: update.step for update in reversed(run) for sample in samples_of(update)}
        starts = {update.round: update.step for update in reversed(run)}
        for update in run:
            if (expected := self._reference.get((update.step, update.number))) is None:
                yield Difference(update.step, Quantity.STEPS, "the undisturbed run has no such update")
                continue
            earlier = {sample for sample in samples_of(update) if first_steps[sample] < update.step}
            for quantity, detail in self._compare(expected, update, earlier):
                if detail:
                    yield Difference(update.step, quantity, detail)
            # In its first step, a new world also lacks the temporary tensors of the step before.
            if update.step > starts[update.round] and (name := self._lost_average(expected, update)):
                yield Difference(
                    update.step, Quantity.AVERAGES, f"a tensor that follows {name} has other values, or is missing"
                )
        for step, _ in sorted(self._reference.keys() - {(update.step, update.number) for update in run}):
            yield Difference(step, Quantity.STEPS, "it was never trained")

    def _compare(self, expected: WorldUpdate, found: WorldUpdate, earlier: set[str]) -> Iterator[tuple[Quantity, str]]:
        """Yields "" for what is the same."""
        same_size = len(expected.ranks) == len(found.ranks)
        pairs = [(expected.ranks[rank if same_size else 0], each) for rank, each in enumerate(found.ranks)]
        moved = self._moved[expected.step, expected.number]
        for old, new in pairs:
            yield Quantity.RESTORED, self._weights(old.before, new.before, moved)
            yield Quantity.RATE, _numbers(old.rates, new.rates)
            if same_size:
                yield Quantity.SCHEDULER, _numbers(old.schedulers, new.schedulers)
        if not all(_distance(old.gradients, new.gradients) < SAME_GRADIENT * _norm(old.gradients) for old, new in pairs):
            yield from self._samples(expected, found, earlier)
        for old, new in pairs:
            has_other_draws = self._draws and (not same_size or _generators(expected) != _generators(found))
            cause = Quantity.DRAWS if has_other_draws else Quantity.GRADIENTS
            yield cause, _furthest(old.gradients, new.gradients, self._tolerance * _norm(old.gradients), "the gradient of ")
            if self._replicated:
                yield Quantity.REPLICAS, _furthest(found.ranks[0].weights, new.weights, 0)
            yield Quantity.WEIGHTS, self._weights(old.weights, new.weights, moved)
        yield Quantity.OTHERS, self._others(*pairs[0])

    def _samples(self, expected: WorldUpdate, found: WorldUpdate, earlier: set[str]) -> Iterator[tuple[Quantity, str]]:
        old, new = samples_of(expected), samples_of(found)
        if old.keys() == new.keys():  # a further copy may be a placeholder with the weight 0. The gradients show that
            return
        if (
            old.total() != new.total() and _checksum(expected) == _checksum(found) != 0
        ):  # the rows are time steps, as for an LSTM
            return
        if self._has_indices and _indices(expected) == _indices(found):
            yield Quantity.DRAWS, "the same indices give other values, as with random augmentations"
            return
        if _share_batches(found) and not _share_batches(expected):
            yield Quantity.REPEATS, "two workers train the same batches"
        if old.total() != new.total():
            yield Quantity.COUNT, f"{new.total()} instead of {old.total()}"
        again = len((new.keys() - old.keys()) & earlier)
        if again > max(1, len(new) // 2) and not self._repeats_samples:
            yield Quantity.REPEATS, f"{again} of {new.total()} were trained in earlier steps"
        yield Quantity.SAMPLES, f"{(old - new).total()} of {old.total()} are replaced by others"

    def _weights(self, old: Sketches, new: Sketches, moved: float) -> str:
        if not self._tolerance:
            return _furthest(old, new, 0)
        old = {name: sketch for name, sketch in old.items() if name in self._significant}
        return _furthest(old, new, self._tolerance * moved + FLOAT32_EPSILON * _norm(old))

    def _others(self, old: Update, new: Update) -> str:
        """A worker that stays may also have the modules of its last world, so any tensor of a name may match.

        Each is measured against its own movement, because an average moves far less than the weights that it follows.
        """
        noisy = [f".{name.partition('.')[2]} " for name in self._trained - self._significant] if self._tolerance else []
        for name in sorted(old.others.keys() & new.others.keys()):
            for sketch in [] if any(each in name for each in noisy) else old.others[name]:
                moved = min(math.dist(sketch, first) for first in self._first_others[name])
                limit = self._tolerance and math.sqrt(self._tolerance) * moved + 8 * FLOAT32_EPSILON * math.hypot(*sketch)
                if all(math.dist(sketch, each) > limit for each in new.others[name]):
                    return name
        return ""

    def _lost_average(self, expected: WorldUpdate, found: WorldUpdate) -> str:
        """An average has no name, so any tensor of its size may match. It may be off by as much as the weights are."""
        old, new = expected.ranks[0], found.ranks[0]
        for average in old.averages:
            if average["is_shard"] and len(expected.ranks) != len(found.ranks):
                continue
            name, sketch = average["parameter"], average["sketch"]
            drift = max(_distance(each, new.weights) / (_norm(each) or 1) for each in (old.weights, {name: old.weights[name]}))
            limit = self._tolerance and (8 * average["epsilon"] + DRIFT_OF_AVERAGES * drift) * math.hypot(*sketch)
            if all(each != sketch and math.dist(sketch, each) > limit for each in new.loose.get(average["size"], [])):
                return name
        return ""


def samples_of(update: WorldUpdate) -> Counter[str]:
    """Of all workers together."""
    return Counter(sample for each in update.ranks for sample in each.samples)


def draws_in_steps(run: Sequence[WorldUpdate]) -> bool:
    """Whether each step uses a global random generator. A DataLoader alone does so once in an epoch."""
    states = [update.ranks[0].generators for update in run if update.number == 0]
    return all(old != new for old, new in pairwise(states))


def is_finite(run: Sequence[WorldUpdate]) -> bool:
    """Whether the last weights are numbers."""
    return math.isfinite(_norm(run[-1].ranks[0].weights))


def first_outside_stream(one: Sequence[WorldUpdate], other: Sequence[WorldUpdate]) -> int | None:
    """For runs with steps of different sizes: the first step of `one` at which they have read different samples.

    After equally many samples they must have read the same ones. The comparison ends with the first epoch of `other`.
    """
    theirs: Counter[str] = Counter()
    mine: Counter[str] = Counter()
    remaining = iter(other)
    for update in one:
        mine += samples_of(update)
        while theirs.total() < mine.total():
            if (following := next(remaining, None)) is None or samples_of(following) & theirs:
                return update.step if theirs - mine else None
            theirs += samples_of(following)
        if mine.keys() - theirs.keys() or (mine.total() == theirs.total() and mine != theirs):
            return update.step
    return None


def _generators(update: WorldUpdate) -> list[list[str]]:
    return [each.generators for each in update.ranks]


def _indices(update: WorldUpdate) -> set[int]:
    return {index for each in update.ranks for index in each.indices}


def first_epoch_end(run: Sequence[WorldUpdate]) -> int | None:
    """The first step after which a loader begins again."""
    ends = (old.step for old, new in pairwise(run) if new.ranks[0].begins_epoch and not old.ranks[0].begins_epoch)
    return next((step for step in ends if step < run[-1].step), None)


def _checksum(update: WorldUpdate) -> int:
    return sum(each.checksum for each in update.ranks)


def _share_batches(update: WorldUpdate) -> bool:
    batches = [tuple(each.samples) for each in update.ranks if len(set(each.samples)) > 1]
    return len(set(batches)) < len(batches)


def _numbers(old: Sequence[float], new: Sequence[float]) -> str:
    pairs = zip(old, new, strict=False)
    return next((f"{b:.8g} instead of {a:.8g}" for a, b in pairs if not math.isclose(a, b, rel_tol=1e-7)), "")


def _norm(sketches: Sketches) -> float:
    return math.hypot(*(value for sketch in sketches.values() for value in sketch))


def _distances(old: Sketches, new: Sketches) -> dict[str, float]:
    """A missing tensor counts as zeros, as a missing gradient does."""
    return {
        name: 0 if sketch == new.get(name) else math.dist(sketch, new.get(name, [0] * len(sketch)))
        for name, sketch in old.items()
    }


def _distance(old: Sketches, new: Sketches) -> float:
    return math.hypot(*_distances(old, new).values())


def _furthest(old: Sketches, new: Sketches, limit: float, prefix: str = "") -> str:
    """Describes the entry that differs most, if all together differ by more than `limit`."""
    distances = _distances(old, new)
    if not any(distances.values()) or math.hypot(*distances.values()) <= limit:
        return ""
    name = max(distances, key=distances.__getitem__)
    return f"{prefix}{name} is off by {distances[name]:.2g}, with a norm of {math.hypot(*old[name]):.2g}"
