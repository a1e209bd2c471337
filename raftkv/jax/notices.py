"""Notes whether this process has had a notice that raftkv did not handle. A program that then saves and exits has not finished."""

import os
import signal
from contextlib import suppress
from typing import Any

from raftkv.client.jobs.signals import NOTICE_SIGNALS, SignalLog, parse_signals


class OwnNotices:
    """Observes the signals that reach the program's own handlers, and JAX's preemption service, which handles SIGTERM in C."""

    def __init__(self) -> None:
        self._notices = {signal.SIGTERM, *parse_signals(os.environ.get(NOTICE_SIGNALS, ""), NOTICE_SIGNALS)}
        self._signals = SignalLog()
        self._reached_sync_point = False
        with suppress(ImportError, AttributeError):
            self._observe_preemption_service()

    def close(self) -> bool:
        """Returns whether there was a notice."""
        return bool(self._signals.close() & self._notices) or self._reached_sync_point

    def _observe_preemption_service(self) -> None:
        from jax._src.lib import _jax  # noqa: PLC0415 (private, so a release may lack it)

        reached_sync_point = _jax.PreemptionSyncManager.reached_sync_point

        def observed(manager: Any, step: int) -> bool:
            reached: bool = reached_sync_point(manager, step)
            self._reached_sync_point |= reached
            return reached

        _jax.PreemptionSyncManager.reached_sync_point = observed
