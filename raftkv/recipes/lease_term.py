"""Computes how long the holder of a lease can rely on it. No I/O; times are seconds of one monotonic clock.

    sent          + TTL/3       + 2 TTL/3     + TTL
      | renewed ... | renew again | at risk ... | lost

The server restarts the TTL when it handles a keepalive, so the lease lives at least for its TTL from the time when the
keepalive was *sent*. Without a response until then, the holder treats the lease as lost, whatever the reason.

A lease that has not been renewed for two thirds of its TTL is at risk: the holder should finish or save what the lease protects.

The monotonic clock stands still while the machine is suspended, but the cluster's clocks do not. So a suspension moves all these
times back by its length.
"""

from collections.abc import Callable
from enum import Enum

from raftkv._runtime.clock import suspended_s

MIN_RESPONSE_S = 0.5


class LeaseState(Enum):
    """The state of a lease as its holder knows it."""

    NEW = "new"
    """Not granted yet."""
    ALIVE = "alive"
    AT_RISK = "at risk"
    LOST = "lost"
    """It has expired or was revoked by another client, or may have expired. This is final."""
    REVOKED = "revoked"
    """Revoked by its holder."""


class LeaseTerm:
    """The time from the last renewal of a lease to its end."""

    __slots__ = ("_renewal_sent_at", "_sent_at", "_suspended_s", "ttl")

    def __init__(self, *, sent_at: float, ttl: int, suspended_s: Callable[[], float] = suspended_s) -> None:
        self.ttl = ttl
        """Seconds."""
        self._suspended_s = suspended_s
        # Both include the suspensions before them.
        self._sent_at = sent_at + suspended_s()
        self._renewal_sent_at: float | None = None  # when the pending renewal was sent

    @property
    def _begun(self) -> float:
        return self._sent_at - self._suspended_s()

    @property
    def ends_at(self) -> float:
        """The time from which the lease counts as lost."""
        return self._begun + self.ttl

    @property
    def renew_at(self) -> float:
        """The time of the next renewal."""
        return self._begun + self.ttl / 3

    def renewal_sent(self, now: float) -> None:
        """Called when a renewal is sent."""
        self._renewal_sent_at = now + self._suspended_s()

    def renewed(self, ttl: int) -> None:
        """Called when the pending renewal has succeeded."""
        if self._renewal_sent_at is not None:
            self._sent_at = self._renewal_sent_at
            self.ttl = ttl
            self._renewal_sent_at = None

    def renewal_failed(self) -> None:
        """Called when the pending renewal, if any, has failed. A late response no longer counts."""
        self._renewal_sent_at = None

    def state(self, now: float) -> LeaseState:
        """ALIVE, AT_RISK or LOST."""
        begun = self._begun
        if now >= begun + self.ttl:  # rounded as in `next_change_at`, or a timer for that time would be set again and again
            return LeaseState.LOST
        return LeaseState.AT_RISK if now >= begun + self.ttl * 2 / 3 else LeaseState.ALIVE

    def next_change_at(self, now: float) -> float:
        """The time of the next change of state, unless the lease is renewed before."""
        at_risk = self._begun + self.ttl * 2 / 3
        return at_risk if now < at_risk else self.ends_at


def response_timeout_s(ttl: int) -> float:
    """The timeout of a keepalive: a sixth of the TTL, so that another server can be tried before the lease is at risk. That one gets
    twice the time (raftkv.client.transport.lease_keepalive).
    """
    return max(MIN_RESPONSE_S, ttl / 6)
