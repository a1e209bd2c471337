"""All that this package uses of holds and health checks."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol, Self

from raftkv.recipes.session import SessionHold
from raftkv.recipes.signal import Signal


class Hold(SessionHold, Protocol):
    """A `Held`."""

    lost: Signal
    ended: Signal
    _LEADS: bool
    _pollers: Any
    _stop_timeout_s: float | None

    @property
    def inherited(self) -> bool: ...
    @property
    def _is_explicit(self) -> bool: ...
    def _log_overlap(self) -> None: ...


class Term(Hold, Protocol):
    """A `Leadership`."""

    _over: asyncio.Future[None]
    _request_pending: bool
    _request_timeout_s: float

    @property
    def _on_request_only(self) -> bool: ...
    def _with_same_key(self) -> Self: ...


class Health(Protocol):
    """The health check of a campaign."""

    stop_timeout_s: float
    counts_standby: Callable[[Any], bool]

    @property
    def unhealthy(self) -> object: ...
    def check_holder(self, held: Any, /) -> None: ...


class Watchdog(Protocol):
    """A `Watchdog`."""

    timeout: float
    _feeder: Any

    def _now(self) -> float: ...
