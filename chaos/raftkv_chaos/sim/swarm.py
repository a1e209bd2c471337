"""Swarm testing (Groce et al., ISSTA 2012): a seed leaves out most features, so that the others meet more often.

Features also prevent each other. Where clients compact all the time, no watch catches up from far behind, and where they put as many items
as they claim, no item reaches its last attempt. So a seed of the workload `swarm` has one or two kinds of clients, and favours some options
of each random choice that they make.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, NamedTuple

WEIGHTS = (0.03, 0.03, 1.0, 1.0, 5.0)
"""Of options. None is 0, because a program may wait until it draws a certain one."""
SECOND_KIND_SHARE = 0.25


class ClientKind(NamedTuple):
    """Clients that a seed can select."""

    counts: dict[str, int]
    """By the field of `Traffic` or `TrainingTraffic`."""
    time_share: float
    """Of the usual duration. Clients that wait for timers need more time than those that only send requests, and cost less."""


STORE_KINDS = (
    ClientKind({"key_clients": 3}, 0.2),
    ClientKind({"appenders": 3}, 0.2),
    ClientKind({"watchers": 3, "key_clients": 1}, 0.25),
    ClientKind({"sharers": 2, "key_clients": 2}, 0.25),
    ClientKind({"leaseholders": 10}, 0.6),
    ClientKind({"lockers": 3}, 0.4),
    ClientKind({"campaigners": 3}, 0.5),
    ClientKind({"queue_workers": 4}, 0.25),
)
TRAINING_KINDS = (
    ClientKind({"trainers": 3}, 0.8),
    ClientKind({"groups": 3}, 0.4),
    ClientKind({"tenants": 3}, 0.2),
    ClientKind({"store_users": 2}, 0.2),
)
SCRIPTS_KIND = ClientKind({}, 0.4)
SCRIPTS_SHARE = 0.12
"""Of the seeds. Scripts run without other clients."""


def draw_clients(kinds: Sequence[ClientKind], first: ClientKind, rng: Random) -> ClientKind:
    """Returns `first`, sometimes together with another of `kinds`. The counts of all others are 0."""
    second = rng.choice(kinds) if rng.random() < SECOND_KIND_SHARE else first
    counts = {name: 0 for kind in kinds for name in kind.counts}
    return ClientKind(counts | second.counts | first.counts, first.time_share)


class BiasedRandom(Random):
    """Favours some positions in `choice` and `choices`. Generators with the same bias favour the same ones.

    It ignores weights other than 0, so that a rare option is frequent in some runs.
    """

    def __init__(self, seed: int, bias: int) -> None:
        super().__init__(seed)
        self._bias = bias
        self._factors: dict[int, list[float]] = {}
        """By the number of options."""

    def choice(self, seq: Any) -> Any:
        return self.choices(seq)[0]

    def choices(self, population: Any, weights: Any = None, *, k: int = 1) -> Any:  # type: ignore[override] # without cum_weights
        count = len(population)
        if count not in self._factors:
            self._factors[count] = Random(f"raftkv-chaos bias {self._bias} {count}").choices(WEIGHTS, k=count)
        factors = self._factors[count]
        if weights is not None:
            factors = [factor if weight else 0.0 for weight, factor in zip(weights, factors, strict=True)]
        return super().choices(population, factors, k=k)
