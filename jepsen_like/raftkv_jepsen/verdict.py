"""The results of checkers."""

from dataclasses import dataclass, field
from enum import StrEnum

from raftkv_jepsen.history import History, Operation
from raftkv_jepsen.models.model import Model


class Validity(StrEnum):
    """`unknown` means that the search reached its limit; it never counts as `ok`."""

    OK = "ok"
    VIOLATION = "violation"
    UNKNOWN = "unknown"

    @property
    def exit_code(self) -> int:
        """0 ok, 1 violation, 2 unknown."""
        return {Validity.OK: 0, Validity.VIOLATION: 1, Validity.UNKNOWN: 2}[self]


def worst(validities: "list[Validity]") -> Validity:
    """Returns `violation` if any is, otherwise `unknown` if any is."""
    if Validity.VIOLATION in validities:
        return Validity.VIOLATION
    return Validity.UNKNOWN if Validity.UNKNOWN in validities else Validity.OK


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation: its name, a description, and the operations that show it."""

    name: str
    text: str
    operations: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        return f"{self.name}: {self.text}"


@dataclass(slots=True)
class Verdict:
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
    model: Model | None = field(default=None, compare=False, repr=False)
    """The model that accepts `prefix`, from which the report computes the states."""
    history: History | None = field(default=None, compare=False, repr=False)
    """The history as `check_history` has read it, with the parts that it skipped."""


def judged(findings: list[Finding], counts: dict[str, int], rates: dict[str, float] | None = None) -> Verdict:
    """Returns the verdict of a checker without a search: a violation if there are findings."""
    return Verdict(Validity.VIOLATION if findings else Validity.OK, findings, counts, rates or {})
