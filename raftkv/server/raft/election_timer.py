"""Decides when to campaign: after a number of ticks that is random for each node and each election (paper 5.2).

The timer restarts when a leader sends a message, when this node grants a vote and when a candidacy begins, and at nothing else
(paper, Figure 2). Otherwise a candidate that cannot win could keep a better one from campaigning.

When the leader's connection closes, followers start a pre-vote early. That is safe, because voters that still hear from the leader
reject it. The voter with the next id after the leader's campaigns first, also if the leader only goes silent.
"""

import random

EARLY_TIMEOUT_TICKS = 3
"""If the connection to the leader closes, followers campaign after 1 to this many ticks, so that not all do it at once."""
EARLY_CAMPAIGNS = 4
"""Candidacies after such a close that use short timeouts, in case of a split vote. A pre-vote and its election count as two."""


class ElectionTimer:
    """One node's timer. It outlives role changes."""

    __slots__ = ("_early_campaigns", "_election_ticks", "_rng", "_timeout", "elapsed")

    def __init__(self, election_ticks: int, rng: random.Random) -> None:
        self._election_ticks = election_ticks
        self._rng = rng
        self._early_campaigns = 0
        self.reset()

    def reset(self) -> None:
        """Restarts the timer with a new timeout in [election_ticks, 2 * election_ticks)."""
        self.elapsed = 0
        self._timeout = self._rng.randrange(self._election_ticks, 2 * self._election_ticks)
        self._early_campaigns = 0

    def on_campaign(self) -> None:
        """Restarts the timer for a new candidacy."""
        if self._early_campaigns > 1:
            self._early_campaigns -= 1
            self.elapsed = 0
            self._timeout = self._rng.randint(2, self._election_ticks)
        else:
            self.reset()

    def on_leader_contact(self) -> None:
        """Restarts the timer because the leader sent a message."""
        self.elapsed = 0
        if self._early_campaigns:
            self.reset()

    def expire_soon(self) -> None:
        """Shortens the timeout because the leader seems to have died. A message from the leader undoes this."""
        if not self._early_campaigns:
            self._early_campaigns = EARLY_CAMPAIGNS
            self._timeout = min(self._timeout, self.elapsed + self._rng.randint(1, EARLY_TIMEOUT_TICKS))

    def tick(self, *, first: bool = False) -> bool:
        """Counts one tick. Returns True when the timeout has passed.

        Random timeouts only keep candidates apart, so one follower needs none: the `first` campaigns as soon as the others would vote
        for it. That is one tick after the minimum, because their ticks may come later than its own.
        """
        self.elapsed += 1
        if first and not self._early_campaigns:
            return self.elapsed > self._election_ticks
        return self.elapsed >= self._timeout

    def leader_heard_recently(self) -> bool:
        """Returns whether a leader was heard from within the minimum election timeout, and its connection has not closed since."""
        return self.elapsed < self._election_ticks and not self._early_campaigns
