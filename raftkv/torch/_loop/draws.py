"""Guesses `generators=` for a call of `checkpoint.steps` that passes neither that nor `loader=`, as programs of 0.3 may.


A loop that draws each batch needs them before its first step. A loop that finds its place by shuffling again in that step needs
the states that the program has seeded. So a training counts the random words that its first steps draw, and saves the counts:

    a generator's counts                             a resume restores it
    the first step draws as an ordinary one does     before the first step
    the first step draws another number of words     after that step
    ordinary steps draw nothing, or set a seed       never

In the last two cases a generator is left if the first step takes it one step beyond its saved state.
"""

import random
import struct
import sys
from typing import Any

import torch

from raftkv.torch._loop.generators import COUNTS, States, get_states, set_states
from raftkv.torch._loop.program import log_once

COUNTED_STEPS = 8
SEARCHED_WORDS = (1 << 12, 1 << 17, 1 << 22)
"""The last search takes some tens of milliseconds."""
WORD_BYTES = 4


class Draws:
    """Observes the generators of one worker. No method is a collective call."""

    def __init__(self) -> None:
        self._counts: dict[str, list[int | None]] = {}
        """By generator: the words of a process's first step, and then those of later steps."""
        self._used: set[str] = set()
        self._at_start: States = {}
        self._before_step: States = {}
        self._postponed: States = {}
        self._steps = 0

    def resume(self, saved: States) -> None:
        """Takes a result of `generators.continued`."""
        log_once(
            "WARNING: checkpoint.steps has to guess whether a resume restores the global random generators. Pass generators=True,"
            " or generators=False if the loop finds its place by seeding or by repeating its draws"
        )
        counts, used = saved.get(COUNTS, ({}, saved))
        self._counts, self._used = {name: [*each] for name, each in counts.items()}, {*used}
        for name in sorted(self._used.intersection(_changed(saved, get_states()))):
            if (ordinary := self._ordinary(name)) and self._counts[name][0] in {0, ordinary}:
                set_states({name: saved[name]})
            else:
                self._postponed[name] = saved[name]

    def states(self) -> States:
        """Returns what a checkpoint or a survivor keeps."""
        states = get_states()
        self._used.update(_changed(self._at_start, states), states.keys() - (self._at_start or states).keys())
        counts = {name: [*each] for name, each in self._counts.items()}
        return states | self._postponed | {COUNTS: (counts, sorted(self._used))}

    def begin_step(self) -> None:
        """Does nothing after the first steps."""
        if self._steps < COUNTED_STEPS:
            self._before_step = get_states()
            self._at_start = self._at_start or self._before_step

    def end_step(self) -> None:
        """Only the first call in a step has an effect."""
        before, self._before_step = self._before_step, {}
        if not before:
            return
        after = get_states()
        for name, state in before.items():
            counts = self._counts.setdefault(name, [])
            if not counts or (self._steps and len(counts) < COUNTED_STEPS and None not in counts[1:]):
                counts.append(words_between(name, state, after[name]))
        if not self._steps:
            self._settle_postponed(before, after)
        self._steps += 1

    def _ordinary(self, name: str) -> int | None:
        """The least count of a later step, because some steps also evaluate or shuffle. None: it is unknown."""
        return min((each for each in self._counts.get(name, [])[1:] if each is not None), default=None)

    def _settle_postponed(self, before: States, after: States) -> None:
        postponed, self._postponed = self._postponed, {}
        for name, saved in postponed.items():
            beyond, ordinary = words_between(name, saved, after[name]), self._ordinary(name)
            if beyond is not None and beyond in self._counts.get(name, ()):
                continue
            if ordinary and not beyond and words_between(name, before[name], after[name]) is not None:
                set_states({name: saved})


def words_between(name: str, earlier: Any, later: Any) -> int | None:
    """Returns how far a generator has advanced between two states. None: it was seeded, has gone back, or has gone too far."""
    if _are_equal(earlier, later):
        return 0
    if name == "cuda":
        (seed, start), (later_seed, end) = (struct.unpack("QQ", bytes(each[-16:].tolist())) for each in (earlier, later))
        return end - start if seed == later_seed and start <= end else None
    if name == "numpy" and {earlier["bit_generator"], later["bit_generator"]} != {"MT19937"}:
        return None
    following = _output(name, later, 4)
    for words in SEARCHED_WORDS:
        if (place := _output(name, earlier, words).find(following)) >= 0:
            return place // WORD_BYTES
    return None


def _output(name: str, state: Any, words: int) -> bytes | bytearray:
    """Draws from a copy, because another thread may use the generator itself."""
    if name == "torch":
        output = bytearray(words * WORD_BYTES)
        torch.frombuffer(output, dtype=torch.int32).random_(generator=torch.Generator("cpu").set_state(state))
        return output
    if name == "numpy":
        (of_numpy := sys.modules["numpy"].random.RandomState(0)).set_state(state)
        return bytes(of_numpy.bytes(words * WORD_BYTES))
    (of_python := random.Random(0)).setstate(state)  # noqa: S311  # no secret
    return of_python.randbytes(words * WORD_BYTES)


def _are_equal(one: Any, other: Any) -> bool:
    return bool(one.equal(other) if isinstance(one, torch.Tensor) else one == other)


def _changed(earlier: States, later: States) -> list[str]:
    return [name for name in later if name in earlier and not _are_equal(earlier[name], later[name])]
