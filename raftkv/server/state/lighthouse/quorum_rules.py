"""Decides which replica groups train together in the next step. A pure function, called whenever its result may have changed.

    all groups of the last quorum request one again        -> a quorum at once, of all groups that request it
    otherwise  fewer than min_replicas groups request it   -> wait
               at most half of the live groups request it  -> wait, because the others could form a second quorum
               some live groups have not requested it      -> wait for them, until join_timeout_ms after the first request
               all live groups request it                  -> a quorum of them

A group is live if it sent a heartbeat within heartbeat_timeout_ms; requests of other groups do not count. If any request has
`shrink_only`, new groups wait for the next quorum.

These are the rules of torchft's lighthouse (its quorum_compute), with two corrections: new groups that have to wait do not count
for min_replicas, and a quorum is never empty.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import NamedTuple

from raftkv.errors import InvalidArgumentError

MAX_MS = 24 * 3600 * 1000


@dataclass(frozen=True, slots=True)
class QuorumOptions:
    """The options of a job. Names and defaults are those of torchft's own lighthouse, which has no default for `min_replicas`."""

    min_replicas: int = 1
    """The smallest number of groups in a quorum."""
    join_timeout_ms: int = 60_000
    """How long a quorum waits for live groups that have not requested one."""
    heartbeat_timeout_ms: int = 5_000
    """A group without a heartbeat for this long is dead."""

    def check(self) -> None:
        """Raises InvalidArgumentError."""
        for name, low in (("min_replicas", 1), ("join_timeout_ms", 0), ("heartbeat_timeout_ms", 1)):
            value = getattr(self, name)
            if type(value) is not int or not low <= value <= MAX_MS:
                raise InvalidArgumentError(f"raftkv: {name} is a whole number from {low} on, not {value!r}")


def parse_options(text: bytes) -> QuorumOptions:
    """Decodes the value of the options' key: a JSON object, in which missing fields have their defaults.

    Raises:
        InvalidArgumentError: the value is something else.
    """
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        raise InvalidArgumentError("raftkv: a lighthouse's options are a JSON object") from None
    names = {field.name for field in fields(QuorumOptions)}
    if not isinstance(found, dict) or not names.issuperset(found):
        raise InvalidArgumentError(f"raftkv: a lighthouse's options are a JSON object of {', '.join(sorted(names))}")
    options = QuorumOptions(**found)
    options.check()
    return options


class QuorumRequest(NamedTuple):
    """A group's request for a quorum."""

    since: float
    """The time at which the request arrived, in seconds on the clock of the heartbeats."""
    shrink_only: bool = False


class QuorumDecision(NamedTuple):
    """The result of compute_quorum."""

    groups: tuple[str, ...]
    """The groups of the quorum, sorted; empty: there is no quorum yet."""
    reason: str


def compute_quorum(
    now: float,
    callers: Mapping[str, QuorumRequest],
    heartbeats: Mapping[str, float],
    previous: Sequence[str],
    options: QuorumOptions,
) -> QuorumDecision:
    """Computes the quorum.

    Args:
        now: Seconds.
        callers: Pending requests by replica id.
        heartbeats: The time of each group's last heartbeat, by replica id. A request counts as one.
        previous: The groups of the last quorum; empty: there was none.
        options: The options of the job.
    """
    oldest = now - options.heartbeat_timeout_ms / 1000
    live = {group for group, heard_at in heartbeats.items() if heard_at > oldest}
    waiting = {group: caller for group, caller in callers.items() if group in live}
    candidates = sorted(waiting)
    if previous and any(caller.shrink_only for caller in waiting.values()):
        candidates = [group for group in candidates if group in set(previous)]
    state = f"{len(waiting)} of {len(live)} live groups wait"
    if not candidates:
        return QuorumDecision((), f"{state}, none of which may be in the quorum" if waiting else "no live group waits")
    if previous and all(group in waiting for group in previous):
        return QuorumDecision(tuple(candidates), f"{state}, all of the last quorum among them")
    if len(candidates) < options.min_replicas:
        return QuorumDecision((), f"{state}, and {options.min_replicas} are needed")
    if 2 * len(waiting) <= len(live):
        return QuorumDecision((), f"{state}, which is not more than half")
    first = min(caller.since for caller in waiting.values())
    if len(waiting) < len(live) and now - first < options.join_timeout_ms / 1000:
        return QuorumDecision((), f"{state}; the others are waited for")
    return QuorumDecision(tuple(candidates), state)
