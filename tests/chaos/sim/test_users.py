import pytest

from raftkv_chaos.sim.knobs import USERS
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from tests.campaigns import campaign


@pytest.mark.parametrize("seed", range(campaign(3, 50)))
def test_nodes_decide_as_the_model_does_under_faults(seed):
    result = run_seed(seed, workload=USERS, duration_s=6.0)
    assert result.verdict != VIOLATION, result


@pytest.mark.exhaustive
def test_users_are_both_accepted_and_denied():
    result = run_seed(3, workload=USERS, duration_s=6.0, kinds=(), keep=True)
    assert result.verdict == OK
    outcomes = {
        event.value and event.value["error"] for event in result.history if event.type == "ok" and event.f.startswith("KV/")
    }
    assert {None, "etcdserver: permission denied", "etcdserver: invalid auth token"} <= outcomes
