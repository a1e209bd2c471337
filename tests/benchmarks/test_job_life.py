"""`benchmarks.job_life` with a tiny job."""

from benchmarks.job_life import Cost, Result, extrapolated_table, measure
from benchmarks.job_nodes import Plan


def test_each_phase_has_its_outcome_and_is_counted() -> None:
    result = measure(Plan(nodes=5, workers=2, steps=1, step_s=0.0))
    assert result.elections >= 1
    assert result.phases["the agents connect"].connections >= 5
    checkpoint = result.phases["a checkpoint"]
    assert min(checkpoint.entries, checkpoint.stored_bytes, checkpoint.member_cpu_s) > 0


def test_extrapolated_figures_are_marked_and_never_fall() -> None:
    small = Result(Plan(100), {"phase": Cost(0.2, 9, 1000, 100, 70 * 2**20, 1, 1)}, 1, 1)
    large = Result(Plan(200), {"phase": Cost(0.3, 7, 1000, 200, 72 * 2**20, 2, 2)}, 1, 1)
    assert extrapolated_table(small, large, 1000).endswith("| phase | ~1.10 | ~7 | ~1 | ~1,000 | ~88 |")
