"""The limits of a search."""

from copy import copy
from dataclasses import dataclass, field

from raftkv.clock import Clock

STEPS_BETWEEN_CLOCK_READS = 2048


@dataclass(slots=True)
class Budget:
    """A limit of steps and of seconds. A search that reaches one returns `unknown`."""

    max_steps: int | None = None
    timeout_s: float | None = None
    clock: Clock | None = None
    _deadline: float | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        if self.timeout_s is not None:
            if self.clock is None:
                raise ValueError("a timeout needs a clock")
            self._deadline = self.clock.now() + self.timeout_s

    def spent(self, steps: int) -> bool:
        """Returns whether a limit is reached. It reads the clock, so call it rarely."""
        if self.max_steps is not None and steps >= self.max_steps:
            return True
        return self._deadline is not None and self.clock is not None and self.clock.now() >= self._deadline

    def at_most(self, steps: int | None) -> Budget:
        """Returns a budget with the same deadline and no more than these steps; None: no further limit."""
        limited = copy(self)
        limited.max_steps = min((limit for limit in (self.max_steps, steps) if limit is not None), default=None)
        return limited

    def remaining_s(self) -> float | None:
        """Returns the seconds left; None without a limit."""
        if self._deadline is None or self.clock is None:
            return None
        return max(0.0, self._deadline - self.clock.now())
