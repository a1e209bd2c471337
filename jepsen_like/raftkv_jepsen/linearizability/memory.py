"""The bound on the memory of a search. States have any size, so it measures the process."""

from raftkv._runtime.clock import Clock, SystemClock
from raftkv._runtime.memory import available_bytes

INTERVAL_S = 0.01
"""Between two measurements. A search allocates a few megabytes in that time."""


class MemoryLimit:
    """By how many bytes searches may grow. None: by half of what is available, because a dict doubles when it grows.

    Each of several `processes` gets a copy, and an equal share. A search that ends within INTERVAL_S measures nothing.
    """

    def __init__(self, max_bytes: int | None = None, *, processes: int = 1, clock: Clock | None = None) -> None:
        self._max_bytes = max_bytes
        self._processes = processes
        self._clock = clock or SystemClock()
        self._measure_at: float | None = None
        self._ceiling: int | None = None

    def is_exceeded(self) -> bool:
        """Returns False between two measurements."""
        now = self._clock.now()
        if self._measure_at is None:
            self._measure_at = now + INTERVAL_S
        if now < self._measure_at:
            return False
        import psutil  # noqa: PLC0415  (a short check starts faster)

        resident = psutil.Process().memory_info().rss
        if self._ceiling is None:
            max_bytes = available_bytes() // 2 if self._max_bytes is None else self._max_bytes
            self._ceiling = resident + max_bytes // self._processes
        self._measure_at = now + INTERVAL_S
        return resident > self._ceiling

    def for_another_process(self) -> MemoryLimit:
        """Returns a copy that has measured nothing."""
        return MemoryLimit(self._max_bytes, processes=self._processes)
