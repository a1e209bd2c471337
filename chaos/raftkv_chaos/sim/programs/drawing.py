"""Draws the program of a seed.

Each program leaves out some actions and choices, so that the others meet often (Groce et al., "Swarm Testing", 2012).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from inspect import getmembers, signature
from itertools import count
from random import Random
from typing import Any, get_args

from raftkv.client import Client
from raftkv_chaos.sim.programs.barriers import BarrierModel, DoubleBarrierModel
from raftkv_chaos.sim.programs.elections import ElectionModel
from raftkv_chaos.sim.programs.locks import LockModel, ReadWriteLockModel, SemaphoreModel
from raftkv_chaos.sim.programs.model import Action, Model
from raftkv_chaos.sim.programs.parties import PartyModel
from raftkv_chaos.sim.programs.program import MOMENTS, Cancellation, Fault, Program, Script, Step, Steps
from raftkv_chaos.sim.programs.queues import QueueModel
from raftkv_chaos.sim.programs.values import CounterModel, TreeCacheModel

MODELS: dict[str, type[Model]] = {
    "lock": LockModel,
    "semaphore": SemaphoreModel,
    "read_write_lock": ReadWriteLockModel,
    "election": ElectionModel,
    "queue": QueueModel,
    "barrier": BarrierModel,
    "double_barrier": DoubleBarrierModel,
    "party": PartyModel,
    "counter": CounterModel,
    "tree_cache": TreeCacheModel,
}
"""By the name of the client's method."""
WEIGHTS = {"lock": 3, "semaphore": 3, "election": 5, "queue": 5, "barrier": 2, "party": 2}
"""The others have 1."""
FAULTS = ("cut", "cut", "reset", "pause", "revoke", "outage", "crash")
MAX_DEPTH = 2


def draw_program(seed: int, recipes: Sequence[str] = tuple(MODELS), without: Collection[str] = ()) -> Program:
    """Returns the program of a seed, for one of `recipes`. `without`: actions to leave out, such as those that a release lacks."""
    (recipe,) = Random(f"raftkv-chaos recipe {seed}").choices(recipes, [WEIGHTS.get(each, 1) for each in recipes])
    rng = Random(f"raftkv-chaos program {seed}")
    delays_s = tuple(rng.choice((0.0, 0.0, 0.01, 0.03)) for _ in range(rng.choice((1, 2, 2, 3))))
    drawer = _StepDrawer(MODELS[recipe], rng, without)
    scripts = tuple(
        Script(rng.randrange(len(delays_s)), rng.random() < 0.75, drawer.script()) for _ in range(rng.randint(2, 5))
    )
    faults = tuple(
        Fault(
            rng.choice(FAULTS),
            rng.randrange(len(delays_s)),
            at_s=round(rng.random() * rng.choice((0.1, 0.5, 1.5)), 3),
            for_s=rng.choice((0.0, 0.7, 3.0, 3.0, 6.0)),
        )
        for _ in range(rng.choice((0, 0, 0, 1, 1, 2)))
    )
    nodes = 3 if rng.random() < 0.05 else 1
    options, client_options = _choose(MODELS[recipe].OPTIONS, rng), _client_options(rng)
    if client_options and rng.random() < 0.4:  # these options matter most in an outage that the leases outlast
        faults += (Fault(rng.choice(("crash", "reset")), rng.randrange(len(delays_s)), round(rng.random() * 0.4, 3), 0.7),)
    return Program(seed, recipe, options, nodes, delays_s, scripts, faults, client_options)


def _client_options(rng: Random) -> dict[str, Any]:
    """Varies the switches and times in the signature of `Client`: a switch is flipped, a time is a tenth or has no limit."""
    share, options = rng.choice((0.0, 0.5, 0.8)), dict[str, Any]()
    for name, parameter in signature(Client).parameters.items():
        default = parameter.default
        if isinstance(default, bool) and rng.random() < share:
            options[name] = not default
        elif isinstance(default, float) and rng.random() < share:
            options[name] = None if type(None) in get_args(parameter.annotation) and rng.random() < 0.3 else default / 10
    return options


def cancelled_everywhere(program: Program, awaits: Mapping[int, int]) -> Iterator[Program]:
    """Yields the program with each step cancelled at each of its awaits in turn. `awaits`: from the program's outcome."""
    for step in program.steps():
        for number in range(1, awaits.get(step.number, 0) + 1):
            for moment in MOMENTS:
                yield program.with_cancellation(step, Cancellation(number, moment))


def _choose(choices: Mapping[str, Sequence[Any]], rng: Random) -> dict[str, Any]:
    return {name: rng.choice(values) for name, values in choices.items()}


class _StepDrawer:
    """Draws the steps of one program."""

    def __init__(self, model: type[Model], rng: Random, without: Collection[str]) -> None:
        self._rng = rng
        self._numbers = count()
        self._cancelled_share = rng.choice((0.0, 0.15, 0.4))
        self._actions: dict[str, Action] = {}
        for name, method in getmembers(model, lambda member: hasattr(member, "action")):
            if name == "work" or (name not in without and rng.random() < 0.7):
                choices = {option: rng.choices(values, k=3) for option, values in method.action.choices.items()}
                self._actions[name] = method.action._replace(choices=choices)

    def script(self) -> Steps:
        """Many tasks begin late, when the others already hold or wait."""
        delay = Step(next(self._numbers), "work", {"seconds": self._rng.choice((0.05, 0.2, 0.6))})
        return (delay,) * (self._rng.random() < 0.5) + self._steps(self._rng.randint(1, 6))

    def _steps(self, length: int, depth: int = 0) -> Steps:
        """Blocks within blocks are rare, because most of them only wait for the outer one."""
        weights = [each.weight * (0.2**depth if each.has_body else 1) for each in self._actions.values()]
        return tuple(self._step(name, depth) for name in self._rng.choices(list(self._actions), weights, k=length))

    def _step(self, name: str, depth: int) -> Step:
        rng, action = self._rng, self._actions[name]
        body = cancellation = None
        if action.has_body:
            body = self._steps(rng.randint(0, 2) if depth < MAX_DEPTH else 0, depth + 1)
            if rng.random() < 0.7:
                body += (self._step("work", depth + 1),)
        if name != "work" and rng.random() < self._cancelled_share:
            cancellation = Cancellation(1 + int(rng.expovariate(0.4)), rng.choice(MOMENTS))
        return Step(next(self._numbers), name, _choose(action.choices, rng), body, cancellation)
