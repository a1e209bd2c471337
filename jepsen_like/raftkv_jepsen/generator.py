"""Generators of operations, like Jepsen's: immutable values that can be combined, and that return the next operation for a free
process.

    Phases((
        Limit(100, Stagger(0.01, Mix(((2, Reads("x")), (1, Writes("x", 5)))))),
        EachProcess(Limit(1, Reads("x")), processes=5),      the final reads, after all writes
    ))

`next` returns an operation and the generator that follows; or `Wait` if no operation is due; or None at the end. Random numbers
and time are arguments, so a seed and the times of the responses determine everything.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, Protocol, runtime_checkable

from raftkv_jepsen.history import Process


@dataclass(frozen=True, slots=True)
class Invocation:
    """An operation to invoke."""

    f: str
    value: Any = None
    key: Any = None


@dataclass(frozen=True, slots=True)
class Wait:
    """No operation before this time; None: not before another process is free."""

    until: float | None


@dataclass(frozen=True, slots=True)
class Context:
    """The process that wants an operation, the time, the random generator, and the number of busy processes."""

    process: Process
    now: float
    rng: Random
    busy: int = 0


@runtime_checkable
class Generator(Protocol):
    """Returns operations one after the other."""

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        """Returns the next operation and the generator that follows; None at the end."""
        ...


@dataclass(frozen=True, slots=True)
class Once:
    """A single operation."""

    invocation: Invocation

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:  # noqa: ARG002
        return self.invocation, NOTHING


@dataclass(frozen=True, slots=True)
class Nothing:
    """No operation."""

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:  # noqa: ARG002
        return None


NOTHING = Nothing()


@dataclass(frozen=True, slots=True)
class Reads:
    """Endless reads of a key. `f` is read or get."""

    key: Any = None
    f: str = "read"

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:  # noqa: ARG002
        return Invocation(self.f, None, self.key), self


@dataclass(frozen=True, slots=True)
class Writes:
    """Endless writes of random values below `values`; of unique values if it is None."""

    key: Any = None
    values: int | None = None
    count: int = 0

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        value = self.count if self.values is None else context.rng.randrange(self.values)
        return Invocation("write", value, self.key), replace(self, count=self.count + 1)


@dataclass(frozen=True, slots=True)
class CompareAndSets:
    """Endless compare-and-sets of random values below `values`."""

    key: Any = None
    values: int = 5

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        pair = (context.rng.randrange(self.values), context.rng.randrange(self.values))
        return Invocation("cas", pair, self.key), self


@dataclass(frozen=True, slots=True)
class Appends:
    """Endless appends of unique texts."""

    key: Any = None
    count: int = 0

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        return Invocation("append", f"<{context.process} {self.count}>", self.key), replace(self, count=self.count + 1)


@dataclass(frozen=True, slots=True)
class Transactions:
    """Endless transactions that read lists and append to them."""

    keys: int = 5
    longest: int = 4
    count: int = 0

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        rng, count = context.rng, self.count
        steps: list[tuple[str, int, int | None]] = []
        for _ in range(rng.randint(1, self.longest)):
            if rng.random() < 0.5:
                steps.append(("r", rng.randrange(self.keys), None))
            else:
                steps.append(("append", rng.randrange(self.keys), count))
                count += 1
        return Invocation("txn", tuple(steps)), replace(self, count=count)


@dataclass(frozen=True, slots=True)
class Mix:
    """A random choice by weight for each operation; exhausted generators are removed."""

    choices: Sequence[tuple[float, Generator]]

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        choices = list(self.choices)
        while choices:
            place = context.rng.choices(range(len(choices)), [weight for weight, _ in choices])[0]
            weight, chosen = choices[place]
            found = chosen.next(context)
            if found is not None:
                invocation, following = found
                choices[place] = (weight, following)
                return invocation, Mix(tuple(choices))
            del choices[place]
        return None


@dataclass(frozen=True, slots=True)
class Limit:
    """At most `count` operations."""

    count: int
    inner: Generator

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        if self.count <= 0:
            return None
        found = self.inner.next(context)
        if found is None:
            return None
        invocation, following = found
        return invocation, Limit(self.count - isinstance(invocation, Invocation), following)


@dataclass(frozen=True, slots=True)
class Stagger:
    """Random intervals between operations, `interval_s` on average over all processes."""

    interval_s: float
    inner: Generator
    due: float = 0.0

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        if context.now < self.due:
            return Wait(self.due), self
        found = self.inner.next(context)
        if found is None:
            return None
        invocation, following = found
        distance = context.rng.random() * 2 * self.interval_s if isinstance(invocation, Invocation) else 0.0
        return invocation, Stagger(self.interval_s, following, max(context.now, self.due) + distance)


@dataclass(frozen=True, slots=True)
class EachProcess:
    """A copy of the generator for each process. Returns Wait if this process is finished but others may not be."""

    inner: Generator
    processes: int
    copies: tuple[tuple[Process, Generator | None], ...] = ()

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        copies = dict(self.copies)
        mine = copies.get(context.process, self.inner)
        found = None if mine is None else mine.next(context)
        copies[context.process] = None if found is None else found[1]
        following = EachProcess(self.inner, self.processes, tuple(copies.items()))
        if found is not None:
            return found[0], following
        finished = sum(copy is None for copy in copies.values())
        return None if finished >= self.processes else (Wait(None), following)


@dataclass(frozen=True, slots=True)
class Until:
    """Stops at a time."""

    end: float
    inner: Generator

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        if context.now >= self.end:
            return None
        found = self.inner.next(context)
        return None if found is None else (found[0], Until(self.end, found[1]))


@dataclass(frozen=True, slots=True)
class Phases:
    """One generator after the other. Each starts when the one before is exhausted and all processes are free."""

    phases: tuple[Generator, ...]
    begun: bool = field(default=True)

    def next(self, context: Context) -> tuple[Invocation | Wait, Generator] | None:
        phases, begun = self.phases, self.begun
        while phases:
            if not begun and context.busy:
                return Wait(None), Phases(phases, begun=False)
            found = phases[0].next(context)
            if found is not None:
                return found[0], Phases((found[1], *phases[1:]))
            phases, begun = phases[1:], False
        return None
