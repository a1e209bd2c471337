"""The results of checkers."""

from dataclasses import dataclass, field, fields
from enum import StrEnum
from typing import Any

from raftkv_jepsen.history import History, Operation
from raftkv_jepsen.models.model import Model


class Validity(StrEnum):
    """`unknown` means that the search reached its limit, or that no read was answered; it never counts as `ok`."""

    OK = "ok"
    VIOLATION = "violation"
    UNKNOWN = "unknown"

    @property
    def exit_code(self) -> int:
        """0 ok, 1 violation, 2 unknown."""
        return {Validity.OK: 0, Validity.VIOLATION: 1, Validity.UNKNOWN: 2}[self]


def worst(validities: list[Validity]) -> Validity:
    """Returns `violation` if any is, otherwise `unknown` if any is."""
    if Validity.VIOLATION in validities:
        return Validity.VIOLATION
    return Validity.UNKNOWN if Validity.UNKNOWN in validities else Validity.OK


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation, or the reason for `unknown`: its name, a description, and the operations that show it."""

    name: str
    text: str
    operations: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        return f"{self.name}: {self.text}"


class _ModelSlot:
    """Holds the model for a report. It is not a field and is not copied, because programs serialize verdicts."""

    __slots__ = ("_report_model",)

    def set_report_model(self, model: Model) -> None:
        self._report_model = model

    def report_model(self) -> Model | None:
        """Returns the model that accepts the prefix, from which a report computes the states."""
        return getattr(self, "_report_model", None)

    def __getstate__(self) -> object:
        state: Any = super().__getstate__()
        _, slots = state
        slots.pop("_report_model", None)
        return state


@dataclass(slots=True)
class Verdict(_ModelSlot):
    """The result of a checker. `counts` shows how much was checked."""

    validity: Validity
    findings: list[Finding] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    rates: dict[str, float] = field(default_factory=dict)
    steps: int = 0
    prefix: list[Operation] = field(default_factory=list)
    """The longest linearizable prefix in an order that explains it, if the checker computes one."""
    impossible: Operation | None = None
    """The first operation whose response no order explains."""


@dataclass(slots=True, kw_only=True)
class HistoryVerdict(Verdict):
    """The result of `check_history`, with all that `write_report` needs."""

    history: History = field(compare=False, repr=False)
    """As it was checked, with the parts that were skipped."""
    model: Model | None = field(compare=False, repr=False)

    def report_model(self) -> Model | None:
        return self.model


def with_history(verdict: Verdict, history: History) -> HistoryVerdict:
    """Returns a copy of a checker's verdict from which a report can be written."""
    values = {each.name: getattr(verdict, each.name) for each in fields(Verdict)}
    return HistoryVerdict(**values, history=history, model=verdict.report_model())


def judged(findings: list[Finding], counts: dict[str, int], rates: dict[str, float] | None = None) -> Verdict:
    """Returns the verdict of a checker without a search: a violation if there are findings."""
    return Verdict(Validity.VIOLATION if findings else Validity.OK, findings, counts, rates or {})
