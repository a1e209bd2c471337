"""Writes programs step by step, and runs them with planted bugs."""

from dataclasses import replace

from raftkv_chaos.sim.programs.drawing import draw_program
from raftkv_chaos.sim.programs.program import Program, Script, Step
from raftkv_chaos.sim.programs.simulated import simulate


def program_of(recipe, *scripts, **options):
    return Program(0, recipe, options, 1, (0.0,), tuple(Script(0, True, tuple(steps)) for steps in scripts), ())


def step(action, body=None, **options):
    return Step(hash(action), action, options, body)


def found_in(program):
    violation = simulate(program).violation
    return violation and violation.found_by


def later(seconds, *steps):
    return [step("work", seconds=seconds), *steps]


def finds(found_by, recipe):
    drawn = (replace(draw_program(seed, [recipe]), faults=(), nodes=1) for seed in range(100))
    return any(each.violation and each.violation.found_by == found_by for each in map(simulate, drawn))
