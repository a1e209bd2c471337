"""An exception at any point of a blocking operation never gives two holders.

The points are the lines that the calling thread executes, and the steps of the client's thread while the caller waits. After the
exception the program takes its next job, repeats the call, or closes its client. The short form tries one of these steps at each
point of the basic operations, and at a sample of the other points. The full form tries all steps at all points.

`pytest -rP` shows the numbers of points and runs.
"""

import gc
import logging
from collections import defaultdict
from contextvars import Context
from functools import partial

import pytest

from tests.campaigns import FULL, campaign
from tests.client.interrupted_programs import BASIC, JOB_S, VARIANTS, Program, attempt
from tests.client.interruption import IN_WAIT, Interruption, TimeLimit
from tests.client.lockstep import Hang, lockstep

pytestmark = [
    pytest.mark.slow,
    pytest.mark.builtin_transport,
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
]


@pytest.fixture(autouse=True)
def repeatable():
    """The garbage collector would run destructors at any point."""
    gc.collect()
    gc.disable()
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
    gc.enable()


def interrupt(program, call, interruption):
    program.loop.interruption = partial(interruption.reach, IN_WAIT)
    try:
        with interruption:
            call(program)
    finally:
        program.loop.interruption = bool
    assert interruption.point is None, "the exception has not reached the program"


def play(program, call, interruption, next_step):
    """Yields what has gone wrong."""
    try:
        interrupt(program, call, interruption)
    except TimeLimit:
        if next_step is Program.close:  # as `with client:` does, while the exception keeps its frames alive
            program.close()
    program.job_s = JOB_S
    attempt(partial(next_step, program))
    if next_step is not Program.close:
        for clean_up in program.clean_ups:
            clean_up()
        if not program.rival_gets_turn() and (interruption.point is None or interruption.point.calls):
            yield "the key stays until close()"
        program.close()
    if not program.rival_gets_turn():
        yield "the rival gets no turn after close()"


def faults(operation, interruption, next_step, *, prompt):
    def run():
        with lockstep(prompt=prompt) as loop:
            program = operation.program(loop)
            try:
                found = list(play(program, operation.call, interruption, next_step))
            except (Hang, Exception) as error:  # noqa: BLE001
                found = [repr(error)]
        return [*found, *program.overlaps, *map(repr, loop.errors)]

    try:
        return Context().run(run)
    finally:
        gc.collect(0)


def points_of(operation, *, prompt):
    for _ in range(2):  # the first call of a process also imports modules and installs signal handlers
        counting = Interruption()
        assert not faults(operation, counting, Program.close, prompt=prompt)
    return counting.points


@pytest.mark.timeout(600)
@pytest.mark.parametrize("prompt", [True, False], ids=["prompt", "held back"])
@pytest.mark.parametrize("operation", [*BASIC, *VARIANTS], ids=str)
def test_a_rival_never_works_beside_a_holder_and_gets_its_turn(operation, prompt):
    points, steps = points_of(operation, prompt=prompt), operation.next_steps
    chosen = range(0, len(points), 1 if operation in BASIC else campaign(29, 1))
    runs = [(number, step) for number in chosen for step in (steps if FULL else [steps[number % len(steps)]])]
    found = defaultdict(list)
    for number, step in runs:
        interruption = Interruption(number)
        for fault in faults(operation, interruption, step, prompt=prompt):
            found[fault].append(f"point {number}, {interruption.point}; then {step.__name__}")
        assert interruption.points == points[: number + 1], "the run is not deterministic"
    print(f"{len(chosen)} of {len(points)} points, {len(runs)} runs")  # noqa: T201
    assert len(points) > 20
    assert not found, "\n".join(f"{fault}: {place}" for fault, places in found.items() for place in places)
