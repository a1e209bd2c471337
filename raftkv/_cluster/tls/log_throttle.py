"""Limits repeated log lines."""

from collections.abc import Callable
from typing import Final

PAUSE_SECONDS: Final = 10.0
MAX_TEXTS: Final = 100


class LogThrottle:
    """Allows each text once in PAUSE_SECONDS, and at most MAX_TEXTS different texts in that time."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._logged_at: dict[str, float] = {}

    def allows(self, text: str) -> bool:
        """Whether the text may be logged now."""
        now = self._now()
        self._logged_at = {text_before: at for text_before, at in self._logged_at.items() if now - at < PAUSE_SECONDS}
        if text in self._logged_at or len(self._logged_at) >= MAX_TEXTS:
            return False
        self._logged_at[text] = now
        return True
