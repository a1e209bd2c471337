"""Runs of benchmarks.goodput that were measured in pieces make one table."""

from benchmarks.goodput_account import Account
from benchmarks.goodput_tables import Run, append_runs, read_runs, tables


def run(target, lost_s):
    account = Account(
        span=100, step=0.5, new_steps=2 * (100 - lost_s), repeated_steps=[2], between_worlds=4, imports=0, restoring=1
    )
    return Run(target, "1 fault.", ["hang"], [account], skipped_faults=0)


def test_table_has_the_median_and_the_range_of_all_runs_in_the_file(tmp_path):
    append_runs(tmp_path / "runs", [run("option", 6), run("c10d", 20)])
    append_runs(tmp_path / "runs", [run("option", 14), run("option", 7)])
    lines = tables(read_runs(tmp_path / "runs")).splitlines()
    assert lines[4].startswith("| keep c10d | 80.0 % | 80.0 to 80.0 | 1 | 20.0 | 100 % |")
    assert lines[5].startswith("| change the backend, add `preload` | 93.0 % | 86.0 to 94.0 | 3 | 7.0 | 35 % |")
    assert lines[-1] == "| change the backend, add `preload` | 3.0 | 1.0 | 0.0 | 1.0 | 1.0 | 1.0 |"


def test_single_runs_have_no_range():
    lines = tables([run("option", 6), run("c10d", 20)]).splitlines()
    assert lines[2].startswith("| what the user must do | of the undisturbed steps | seconds lost |")
    assert lines[4].startswith("| keep c10d | 80.0 % | 20.0 | 100 % |")
