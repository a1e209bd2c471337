"""A subclass of `Register` with its own `step` gets the verdict of a search, and needs none if its rules are the same."""

import random

from raftkv_jepsen import simulated_history
from raftkv_jepsen.generator import Limit, Mix, Reads, Writes
from raftkv_jepsen.history import Operation
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.linearizability.check import check_linearizable
from raftkv_jepsen.linearizability.preparation import prepare
from raftkv_jepsen.linearizability.search import Search
from raftkv_jepsen.models import Register


class Patched(Register):
    """`exceptions` maps (state, action) to the next states."""

    def __init__(self, exceptions):
        self.exceptions = exceptions

    def step(self, state, action):
        return self.exceptions.get((state, action), list(super().step(state, action)))


def test_the_same_rules_find_a_violation_among_many_clients_within_a_small_budget():
    calls = Limit(200, Mix(((1, Reads()), (1, Writes()))))
    valid = simulated_history.SimulatedHistory(calls, simulated_history.register, 20, 0, 0.05).run()
    operations = [*valid, Operation(0, "read", None, "wrong", 10**6, 10**6 + 1)]
    verdict = check_linearizable(operations, Patched({}), Budget(max_steps=10_000))
    assert verdict.validity == "violation"
    assert verdict == check_linearizable(operations, Register())


def test_a_single_different_step_gives_the_verdict_of_the_search():
    rng, values, permitted = random.Random(0), [None, 0, 1, 2], 0
    for _ in range(600):
        places, operations = rng.sample(range(10), 10), []
        for number in range(5):
            call, end = sorted(places[2 * number : 2 * number + 2])
            content = ("write", number, None) if number < 3 else ("read", None, rng.choice(values))
            operations.append(Operation(number, *content, call, end if rng.random() < 0.8 else None))
        state = rng.choice(values)
        model = Patched({(state, Register().action(rng.choice(operations))): [state]})
        expected = Search(prepare(operations, model), model, Budget()).run().validity
        if check_linearizable(operations, Register()).validity == "violation":
            assert check_linearizable(operations, model).validity == expected
            permitted += expected == "ok"
    assert permitted > 10
