"""A program as data: processes, their tasks, the steps of each task, and faults. It can be printed, varied and reduced."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple

Moment = Literal["early", "late", "twice"]
MOMENTS: tuple[Moment, ...] = ("early", "late", "twice")
"""When a task is cancelled: as it begins to wait; when the result has arrived but the task has not run; or early, and again at its
next await.
"""

TTL_S = 2
"""Of all leases: the shortest that servers grant."""


class Cancellation(NamedTuple):
    """Cancels a step as `asyncio.timeout` does, so the task continues with its next step."""

    await_number: int
    moment: Moment


@dataclass(frozen=True, slots=True)
class Step:
    """An action of the recipe's model. A block has a body."""

    number: int
    action: str
    options: Mapping[str, Any]
    body: tuple[Step, ...] | None = None
    cancellation: Cancellation | None = None

    def lines(self) -> Iterator[str]:
        """Yields its text."""
        note = "  # cancelled at await {}, {}".format(*self.cancellation) if self.cancellation else ""
        yield f"{self.action}({arguments_text(self.options)}){':' if self.body else ''}{note}"
        yield from (f"    {line}" for step in self.body or () for line in step.lines())


Steps = tuple[Step, ...]


class Script(NamedTuple):
    """What one task or thread does."""

    process: int
    shares: bool
    """Whether it uses the recipe object of its process, or one of its own."""
    steps: Steps


class Fault(NamedTuple):
    """`cut`, `reset` and `pause` hit a process; `revoke` ends the lease of its last hold; `outage` and `crash` hit the cluster."""

    kind: str
    process: int
    at_s: float
    for_s: float


@dataclass(frozen=True, slots=True)
class Program:
    """Everything that a seed determines."""

    seed: int
    recipe: str
    options: Mapping[str, Any]
    nodes: int
    delays_s: tuple[float, ...]
    """The network delay of each process, one way."""
    scripts: tuple[Script, ...]
    faults: tuple[Fault, ...]
    client_options: Mapping[str, Any] = field(default_factory=dict)
    """Of the clients of all processes."""

    def __str__(self) -> str:
        lines = [f"Client({arguments_text(self.client_options)}).{self.recipe}({arguments_text(self.options)})"]
        for number, script in enumerate(self.scripts):
            whose = "shared" if script.shares else "own"
            lines.append(f"task {number} (process {script.process}, delay {self.delays_s[script.process]} s, {whose} object):")
            lines += [f"    {line}" for step in script.steps for line in step.lines()]
        return "\n".join([*lines, *map(str, self.faults)])

    def steps(self) -> Iterator[Step]:
        """Yields all steps, each before those of its body."""
        for script in self.scripts:
            yield from _walk(script.steps)

    def with_cancellation(self, step: Step, cancellation: Cancellation | None) -> Program:
        """Returns the program with another cancellation of this step."""
        return self._replacing(step, (replace(step, cancellation=cancellation),))

    def reduced(self, fails: Callable[[Program], bool]) -> Program:
        """Removes tasks, faults, client options, steps and cancellations one at a time, as long as the program still fails."""
        program = self
        while smaller := next(filter(fails, program._smaller()), None):
            program = smaller
        return program

    def _smaller(self) -> Iterator[Program]:
        for script in self.scripts:
            yield replace(self, scripts=tuple(each for each in self.scripts if each is not script))
        for fault in self.faults:
            yield replace(self, faults=tuple(each for each in self.faults if each is not fault))
        for option in self.client_options:
            yield replace(self, client_options={name: value for name, value in self.client_options.items() if name != option})
        for step in self.steps():
            yield self._replacing(step, ())
            if step.cancellation:
                yield self.with_cancellation(step, None)

    def _replacing(self, old: Step, new: Steps) -> Program:
        def rebuild(steps: Steps) -> Iterator[Step]:
            for step in steps:
                if step is old:
                    yield from new
                else:
                    yield replace(step, body=tuple(rebuild(step.body))) if step.body else step

        return replace(self, scripts=tuple(each._replace(steps=tuple(rebuild(each.steps))) for each in self.scripts))


def _walk(steps: Steps) -> Iterator[Step]:
    for step in steps:
        yield step
        yield from _walk(step.body or ())


def arguments_text(options: Mapping[str, Any]) -> str:
    """Returns keyword arguments as Python writes them."""
    return ", ".join(f"{name}={value!r}" for name, value in options.items())
