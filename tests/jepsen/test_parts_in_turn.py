"""A hard part of a history does not delay the violation in another one."""

from concurrent.futures import ProcessPoolExecutor

from raftkv_jepsen.history import Operation
from raftkv_jepsen.linearizability import check_linearizable
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.models import AppendKV
from raftkv_jepsen.verdict import Validity


def wrong_after_appends(key, clients):
    """Concurrent appends and a put, then a get that no order explains. The search tries all orders."""
    appends = [Operation(number, "append", f"<{number}>", None, number, 100 + number, key) for number in range(clients)]
    return [*appends, Operation(98, "put", "p", None, 98, 198, key), Operation(99, "get", None, "p?", 200, 201, key)]


def test_the_violation_in_an_easier_part_ends_the_check():
    history = [*wrong_after_appends("hard", 50), *wrong_after_appends("easier", 6)]
    verdict = check_linearizable(history, AppendKV(), Budget(max_steps=500_000))
    assert (verdict.validity, verdict.impossible) == (Validity.VIOLATION, history[-1])
    assert verdict.steps < 200_000
    assert verdict.counts["undecided parts"] == 1


def test_hard_parts_get_the_whole_budget_in_any_number_of_processes():
    history = [*wrong_after_appends("a", 50), *wrong_after_appends("b", 50)]
    verdict = check_linearizable(history, AppendKV(), Budget(max_steps=10_000))
    assert verdict.validity is Validity.UNKNOWN
    assert 20_000 <= verdict.steps < 25_000
    with ProcessPoolExecutor(1) as executor:
        assert check_linearizable(history, AppendKV(), Budget(max_steps=10_000), executor) == verdict
