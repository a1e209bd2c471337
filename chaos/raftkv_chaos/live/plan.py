"""Draws the faults of a live run from its seed: those of the simulator, at a pace for real processes.

    |--calm--|==partition==|-calm-|==crash=====|-calm-|==member==|-calm-| ...
                  |==slow disk==|       some faults overlap

Each nemesis has a turn before any has another one. Membership changes need a healthy cluster, and overload is judged only by itself, so
nothing overlaps them. All faults end before the run does.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from random import Random

from raftkv_chaos.faults import LEADER, ClockFault, Crash, DiskFault, Fault, MemberChange
from raftkv_chaos.live.noisy_client import HABITS
from raftkv_chaos.live.overload import NoisyClient, ThrottledDisk
from raftkv_chaos.schedule import FaultGenerator, Schedule

NEMESES: Mapping[str, Sequence[str]] = {
    "partition": ("partition", "partition", "weather", "clog"),
    "kill": ("crash", "crash", "crash", "restart"),
    "pause": ("pause",),
    "clock": ("clock",),
    "disk": ("disk", "stall"),
    "member": ("member",),
    "machine": ("silence", "volume"),
    "throttle": (ThrottledDisk.kind,),
    "noise": (NoisyClient.kind,),
}
"""The kinds of faults of each `--nemesis`."""
FIRST_S = 1.0
"""The time before the first fault."""
CALM_S = (0.5, 2.5)
LAST_CALM_S = 1.0
MIN_FAULT_S, MAX_FAULT_S = 0.3, 6.0
OVERLAP_PROBABILITY = 0.35
ALL_NODES_PROBABILITY = 0.2
"""The probability that a crash affects all nodes at once, like a power failure."""
MEMBER_CHANGE_S = 6.0
"""The time that is reserved for a membership change."""
MEMBERSHIP_NEMESES = frozenset({"member", "machine"})
"""Nemeses that change the membership: a machine that has lost its volume is added again."""
EXCLUSIVE_NEMESES = MEMBERSHIP_NEMESES | {"throttle", "noise"}
THROTTLE_S = 20.0
"""Long enough for write buffers to fill, and for the timeouts of TCP."""
THROTTLED_BYTES_PER_S = (1_000_000, 5_000_000)


def draw(seed: int, nemeses: Sequence[str], *, nodes: int, seconds: float) -> Schedule:
    """Returns the schedule of a run."""
    rng = Random(seed)  # noqa: S311  (nothing secret: reproducible)
    faults = sorted(_draw_faults(rng, nemeses, nodes, seconds), key=lambda fault: fault.at_s)
    return Schedule(tuple(faults), seconds)


def _draw_faults(rng: Random, nemeses: Sequence[str], nodes: int, seconds: float) -> Iterator[Fault]:
    end_s = seconds - LAST_CALM_S
    now_s = FIRST_S
    remaining: list[str] = []
    while nemeses and now_s < end_s - MIN_FAULT_S:
        remaining = remaining or rng.sample(list(nemeses), len(nemeses))
        nemesis = remaining.pop()
        first = _draw_fault(rng, nemesis, now_s, end_s, nodes)
        yield from _spread_crash(rng, first, nodes)
        others = [other for other in nemeses if other != nemesis and other not in EXCLUSIVE_NEMESES]
        ends_s = first.end_s + MEMBER_CHANGE_S * (nemesis in MEMBERSHIP_NEMESES)
        if nemesis not in EXCLUSIVE_NEMESES and others and rng.random() < OVERLAP_PROBABILITY:
            second = _draw_fault(rng, rng.choice(others), now_s + rng.random() * first.for_s, end_s, nodes)
            yield second
            ends_s = max(ends_s, second.end_s)
        now_s = ends_s + rng.uniform(*CALM_S)


def _draw_fault(rng: Random, nemesis: str, at_s: float, end_s: float, nodes: int) -> Fault:
    if nemesis in {"throttle", "noise"}:
        return _draw_overload(rng, nemesis, round(at_s, 3), round(end_s - at_s, 3), nodes)
    fault = _adapted(FaultGenerator(rng, nodes).draw(rng.choice(NEMESES[nemesis]), round(at_s, 3)))
    if isinstance(fault, MemberChange):
        return fault
    return replace(fault, for_s=round(min(max(fault.for_s, MIN_FAULT_S), MAX_FAULT_S, max(end_s - at_s, 0.1)), 3))


def _draw_overload(rng: Random, nemesis: str, at_s: float, left_s: float, nodes: int) -> Fault:
    node = rng.randint(LEADER, nodes)
    if nemesis == "noise":
        return NoisyClient(at_s=at_s, for_s=min(MAX_FAULT_S, left_s), node=node, habit=rng.choice(list(HABITS)))
    rate, snapshot = rng.choice(THROTTLED_BYTES_PER_S), rng.random() < 0.5
    return ThrottledDisk(at_s=at_s, for_s=min(THROTTLE_S, left_s), node=node, bytes_per_s=rate, snapshot=snapshot)


def _adapted(fault: Fault) -> Fault:
    """Adapts a fault to real processes: members are replaced, so that their number stays the same; clocks do not run fast,
    because leases would expire early, which no server can detect; a power loss during a write becomes one at any time.
    """
    if isinstance(fault, MemberChange):
        return replace(fault, action="replace")
    if isinstance(fault, ClockFault):
        return replace(fault, drift=-abs(fault.drift))
    if isinstance(fault, DiskFault) and fault.damage == "torn":
        return Crash(at_s=fault.at_s, for_s=fault.for_s, node=fault.node, power=True)
    return fault


def _spread_crash(rng: Random, fault: Fault, nodes: int) -> Iterator[Fault]:
    if isinstance(fault, Crash) and rng.random() < ALL_NODES_PROBABILITY:
        yield from (replace(fault, node=node) for node in range(1, nodes + 1))
    else:
        yield fault
