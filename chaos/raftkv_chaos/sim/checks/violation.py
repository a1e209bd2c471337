"""Violations that a run finds."""

from dataclasses import dataclass

from raftkv_jepsen.history import Operation


@dataclass(frozen=True, slots=True)
class Violation:
    """A failed check: the name of the check, and what happened."""

    found_by: str
    text: str
    at_s: float = 0.0
    operations: tuple[Operation, ...] = ()
    """Those that show it, for the report."""

    def __str__(self) -> str:
        return f"{self.found_by}: {self.text}"


class ViolationError(Exception):
    """Ends a run at the first violation."""

    def __init__(self, found_by: str, text: str) -> None:
        super().__init__(f"{found_by}: {text}")
        self.found_by = found_by
        self.text = text
