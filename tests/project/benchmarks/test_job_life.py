"""`benchmarks.job_life` with a tiny job."""

import pytest

from benchmarks import overviews
from benchmarks.job_life import CHECKPOINT, FAILURE, HEARTBEAT, STANDSTILL, STOP, Cost, Result, measure, sizes_table
from benchmarks.job_nodes import Plan
from benchmarks.large_group import group_rows, measure_group


@pytest.mark.exhaustive
def test_each_phase_has_its_outcome_and_is_counted() -> None:
    result = measure(Plan(nodes=5, workers=2))
    assert result.elections >= 1
    assert 5 <= result.phases[HEARTBEAT].connections < 15, "the workers have none; an election can add some"
    assert 0 < result.phases[STANDSTILL].entries <= 2 * 5 + 2
    checkpoint = result.phases[CHECKPOINT]
    assert min(checkpoint.entries, checkpoint.stored_bytes, checkpoint.member_cpu_s) > 0


def test_each_overview_and_a_sampling_is_measured():
    holds = overviews.measure(jobs=3, nodes=5, times=1)
    assert {*overviews.PATHS, "job list", "job machines"} < set(holds)
    assert holds["job profile"][0] > 0


def test_extrapolated_figures_are_marked_and_never_fall() -> None:
    phases = HEARTBEAT, CHECKPOINT, FAILURE, STOP
    small = Result(Plan(100), dict.fromkeys(phases, Cost(0.2, 9, 2e6, 900, 70 * 2**20, 1, 1)), 1, 1)
    large = Result(Plan(200), dict.fromkeys(phases, Cost(0.3, 9, 1e6, 1800, 72 * 2**20, 2, 2)), 1, 1)
    table = sizes_table([small, large], 3000)
    assert "| 0.20 | 0.30 | ~3.10 |" in table
    assert "| 2.00 | 1.00 | ~1.00 |" in table
    assert "| the defaults | the defaults | `--max-connections=27000` |" in table


def test_a_group_is_measured_unless_no_endpoint_would_copy_it():
    small, large = measure_group(5, 8), measure_group(2000, 8)
    stored, cpu = group_rows([small, large], 10_000).values()
    assert small.member_cpu_s > 0
    assert (stored, cpu[1:]) == (["0", "2,051", "51,216"], ["-", "-"])
