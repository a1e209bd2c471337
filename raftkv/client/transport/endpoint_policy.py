"""Decides when a client stays at its endpoint, leaves it, and returns to a nearer one. No I/O; times are seconds of one clock.

    the current member                                          the client
    has no leader                                               stays, and repeats the call
    ... for CROSS_CHECK_S, but a quorum confirms another        leaves for that one
    ... for PARTITIONED_TIMEOUTS election timeouts, it reports  leaves
    ... for UNREPORTED_WAIT_S, and reports nothing              leaves
    ... for as long as the call has left                        leaves, so a call spends at most half of its timeout on waiting
    ... when the client authenticates                           leaves, because a cross-check needs the token
    ... and neither has any other                               tries them in turn, until `waits_at_member`
    rejects a call as overloaded                                stays for OVERLOADED_ATTEMPTS
    fails in another way, or is silent                          leaves
    is far                                                      probes, and moves to a much nearer member that a quorum confirms
    ... and no call needs a quorum                              otherwise moves to a much nearer learner that has a leader

In an election no healthy member has a leader, while a partitioned leader still claims to lead. So a client that left at once would end
at the one member that cannot serve it, or at a far one that has not yet heard of the election.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import inf
from random import Random

from raftkv.client.transport.endpoint import ServerAddress
from raftkv.errors import NoLeaderError, RaftKVError, TooManyRequestsError

PARTITIONED_TIMEOUTS = 3
"""An election takes fewer election timeouts, even with a split vote."""
UNREPORTED_WAIT_S = 3.0
"""The same time with the default election timeout of etcd and raftkv."""
CROSS_CHECK_S = 0.2
"""Longer than a leader transfer within a data center. A program's own timeout, as for a lock, may be far below that of its call."""
SAME_ELECTION_S = 1.0
"""After a longer time without a rejection, the next one may be of a new election."""
MIN_PAUSE_S = 0.01
MAX_PAUSE_S = 0.25
"""Between attempts in an election. The pauses grow with its duration, because a leader transfer takes only milliseconds."""
OUTAGE_S = 10.0
"""After this time without a leader, repeating calls only adds load."""
LAST_ATTEMPT_S = 2 * MAX_PAUSE_S
OVERLOADED_ATTEMPTS = 4
"""Attempts at an endpoint that responds "too many requests", before the next one is used. A new connection costs the cluster more
than a repeated request, and if thousands of clients start at once, each would connect to every node.
"""

FAR_S = 0.015
"""A TCP connect within a data center takes less."""
MARGIN_S = 0.005
"""An endpoint is near if it connects within twice the time of the fastest, plus this."""
PROBE_INTERVAL_S = 15.0
"""Also the time for which a client avoids an endpoint that it has left. Each failed return doubles that time."""
MAX_BACKOFF = 40
"""In probe intervals: ten minutes."""
VAIN_PROBES = 8
"""After so many probes that find all members far, they become rare. One may be noisy, or lack a member that DNS does not list yet."""
STABLE_S = 60.0
"""A return has failed if the client leaves again without a response at least this much later."""


def is_election(failure: RaftKVError | None) -> bool:
    """Whether a member reports that it has lost its leader only recently."""
    if not isinstance(failure, NoLeaderError) or failure.election_timeouts is None:
        return False
    return failure.election_timeouts < PARTITIONED_TIMEOUTS


def stays_after(failure: RaftKVError, attempts: int) -> bool:
    """Whether a call with this number of failed attempts keeps its endpoint. For elections, see `EndpointPolicy.election_pause_s`."""
    return isinstance(failure, TooManyRequestsError) and attempts % OVERLOADED_ATTEMPTS != 0


def near_limit_s(fastest_s: float) -> float:
    """The longest connect time of an endpoint that counts as near."""
    return 2 * fastest_s + MARGIN_S


@dataclass(slots=True)
class _History:
    """What a client has seen of one endpoint."""

    is_far: bool = False
    avoided_until: float = -inf
    backoff: int = 1
    """In probe intervals."""
    returned_at: float | None = None
    """When a probe moved the client here; None once that has succeeded or failed."""


class EndpointPolicy:
    """The state behind the table above, for one client."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._histories: dict[ServerAddress, _History] = {}
        self._leaderless_since: float | None = None
        """Shared by all calls, so that a client also leaves if its program cancels each call early."""
        self._rejected_at = -inf
        self._cross_check_at = inf
        self._vain_probes = 0
        self._probe_at = -inf

    # --- staying and leaving

    def election_pause_s(self, failure: NoLeaderError, *, now: float, deadline: float) -> float | None:
        """Returns the pause before a rejected call is repeated at the same member; None: the client leaves."""
        may_be_election = failure.election_timeouts is None or is_election(failure)
        if self._leaderless_since is None:
            self._leaderless_since = now
            self._cross_check_at = now + CROSS_CHECK_S
        elif may_be_election and now - self._rejected_at > SAME_ELECTION_S:
            self._leaderless_since = now
            self._cross_check_at = now  # the program may cancel each call early
        self._rejected_at = now
        since = self._leaderless_since
        leave_at = (since + deadline) / 2
        if failure.election_timeouts is None:
            leave_at = min(leave_at, since + UNREPORTED_WAIT_S)
        elif not may_be_election:
            return None
        if leave_at - now < MIN_PAUSE_S:
            return None
        pause_s = min(MIN_PAUSE_S + (now - since) / 2, MAX_PAUSE_S, leave_at - now)
        return self._rng.uniform(pause_s / 2, pause_s)

    def begin_cross_check(self, now: float) -> bool:
        """Whether to check now if another member has a quorum, in which case there is no election. True once for each wait."""
        if now < self._cross_check_at:
            return False
        self._cross_check_at = inf
        return True

    def waits_at_member(self, leaderless: int, *, now: float, deadline: float) -> bool:
        """Whether a call that has found this many members without a leader, and none with one, lets the next hold it.

        That member may be the partitioned one, where the call would miss the end of a long election.
        """
        if leaderless == 1 or deadline - now <= LAST_ATTEMPT_S:
            return True
        return self._leaderless_since is not None and now - self._leaderless_since >= OUTAGE_S

    def served(self, current: ServerAddress, now: float, *, by_quorum: bool) -> None:
        """Called when the current endpoint has responded to a call."""
        if by_quorum:
            self._leaderless_since = None
        history = self._histories.get(current)
        if history is not None and history.returned_at is not None and now - history.returned_at >= STABLE_S:
            history.returned_at = None
            history.backoff = 1

    def left(self, endpoint: ServerAddress, endpoints: Sequence[ServerAddress], now: float) -> None:
        """Called when the client leaves its current endpoint after a failure. Forgets all but `endpoints`."""
        self._histories = {each: history for each, history in self._histories.items() if each in endpoints}
        history = self._history(endpoint)
        if history.returned_at is not None:
            history.returned_at = None
            history.backoff = min(2 * history.backoff, MAX_BACKOFF)
        history.avoided_until = now + history.backoff * PROBE_INTERVAL_S
        self._probe_at = -inf
        self._vain_probes = 0

    # --- finding a nearer member

    def found_far(self, endpoint: ServerAddress) -> None:
        """Called when a TCP connect takes longer than FAR_S."""
        self._history(endpoint).is_far = True

    def begin_probe(self, current: ServerAddress, endpoints: Sequence[ServerAddress], now: float) -> list[ServerAddress] | None:
        """Returns the endpoints to compare with the current one; None if no probe is due."""
        history = self._histories.get(current)
        if history is None or not history.is_far or now < self._probe_at:
            return None
        self._probe_at = now + PROBE_INTERVAL_S
        if len(endpoints) == 1:
            self._probed_in_vain(now)
        return [each for each in endpoints if each != current and now >= self._history(each).avoided_until]

    def choose_nearer(
        self, current: ServerAddress, endpoints: Sequence[ServerAddress], connect_s: Mapping[ServerAddress, float], now: float
    ) -> list[ServerAddress]:
        """Returns the endpoints that a probe has found much nearer. The order is random, so that clients spread over them."""
        if connect_s.get(current, inf) < FAR_S:  # the slow connect was an exception, such as a lost packet
            self._history(current).is_far = False
            return []
        limit_s = near_limit_s(min(connect_s.values(), default=0.0))
        near = [each for each, took_s in connect_s.items() if took_s <= limit_s]
        if current not in near:
            return self._rng.sample(near, len(near))
        if all(each in connect_s for each in endpoints):  # no nearer member can come back
            self._probed_in_vain(now)
        return []

    def _probed_in_vain(self, now: float) -> None:
        self._vain_probes += 1
        if self._vain_probes >= VAIN_PROBES:
            self._probe_at = now + MAX_BACKOFF * PROBE_INTERVAL_S

    def unconfirmed(self, endpoint: ServerAddress, now: float) -> None:
        """Called when no quorum has confirmed a nearer member. That has cost no call, so it misses only the next probe."""
        self._history(endpoint).avoided_until = now + 1.5 * PROBE_INTERVAL_S

    def returned(self, endpoint: ServerAddress, now: float) -> None:
        """Called when the client moves to a nearer member."""
        self._history(endpoint).returned_at = now

    def _history(self, endpoint: ServerAddress) -> _History:
        return self._histories.setdefault(endpoint, _History())
