"""Seeds with training jobs, replica groups and tenants as clients."""

import pytest

from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.checks.recount import count_usage
from raftkv_chaos.sim.knobs import TRAINING, draw_setup
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from tests.campaigns import campaign

SHORT_S = 4.0


@pytest.mark.parametrize("seed", campaign([9], [3, 9, 17]))
def test_training_seeds_pass(seed: int) -> None:
    result = run_seed(seed, workload=TRAINING, duration_s=SHORT_S)
    assert result.verdict == OK, str(result)


def test_a_seed_draws_the_same_cluster_and_faults_for_both_workloads() -> None:
    store, training = draw_setup(7), draw_setup(7, workload=TRAINING)
    assert (store.nodes, store.knobs, store.schedule) == (training.nodes, training.knobs, training.schedule)
    assert store.training_traffic is None
    assert training.training_traffic is not None
    assert training.clients == training.training_traffic.clients


def test_a_case_names_its_workload() -> None:
    case = Case(7, workload=TRAINING)
    assert Case.from_json(case.to_json()) == case
    assert case.command() == "raftkv-chaos sim --seeds 7 --workload training"
    with pytest.raises(ValueError, match="unknown workload 'x'"):
        Case.from_json(case.to_json().replace('"training"', '"x"'))


def test_a_wrong_quota_count_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def another(machine: object, prefix: bytes) -> tuple[int, int]:
        size, keys = count_usage(machine, prefix)  # type: ignore[arg-type] # a state machine
        return size, keys + 1

    monkeypatch.setattr("raftkv_chaos.sim.checks.recount.count_usage", another)
    result = run_seed(0, workload=TRAINING, duration_s=1.0)
    assert (result.verdict, result.found_by) == (VIOLATION, "quota recount")
