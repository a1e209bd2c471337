"""The limits of a search."""

from copy import copy
from dataclasses import dataclass, field

from raftkv._runtime.clock import Clock
from raftkv_jepsen.linearizability.memory import MemoryLimit

STEPS_BETWEEN_CLOCK_READS = 32
"""Few, because a step of a custom model may be slow, or return a large state."""
MIN_STEPS = 2048
"""A lower `max_steps` counts as this, so that small parts need only one round."""


@dataclass(slots=True)
class Budget:
    """A limit of steps, of seconds and of memory. A search that reaches one returns `unknown`."""

    max_steps: int | None = None
    timeout_s: float | None = None
    clock: Clock | None = None
    memory: MemoryLimit = field(default_factory=MemoryLimit)
    _deadline: float | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        if self.timeout_s is not None:
            if self.clock is None:
                raise ValueError("a timeout needs a clock")
            self._deadline = self.clock.now() + self.timeout_s

    def spent(self, steps: int) -> bool:
        """Returns whether the steps or the seconds are used up. It reads the clock, so call it rarely."""
        if self.max_steps is not None and steps >= max(self.max_steps, MIN_STEPS):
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
