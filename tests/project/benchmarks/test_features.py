"""The part "features": its tables, and that its cases get the results that they expect."""

import pytest

from benchmarks.bench import Bench
from benchmarks.features.catalog import FEATURES, INTERFACES, Cell, Plan
from benchmarks.features.report import features_report
from benchmarks.features.run import CPU, cell_row, run_features
from benchmarks.figures import Figures
from benchmarks.load import Load
from benchmarks.summary import lost_rows
from raftkv_chaos.rigs.raftkv import RaftkvCluster


@pytest.fixture
def bench(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.features.run.FACTORS", (1,))
    monkeypatch.setattr("benchmarks.features.run.gc.collect", lambda: 0)
    monkeypatch.setattr("benchmarks.machine.MAX_IDLE_POLLS", 0)
    return Bench([RaftkvCluster], Load(tmp_path / "unused"), tmp_path)


def test_every_case_is_in_the_catalog():
    assert {feature for cases in INTERFACES.values() for feature in cases} == set(FEATURES)


def test_rows_are_sorted_by_their_lower_ratio_and_name_their_peer():
    figures = Figures()
    for feature, target, times in (
        ("du", "raftkv", (1, 8)),
        ("get", "etcd", (2, 2)),
        ("get", "raftkv", (1, 1)),
        ("put", "etcd", (4, 4)),
        ("put", "raftkv", (1, 8)),
    ):
        for factor, milliseconds in zip((1, 10), times, strict=True):
            figures.add(cell_row(CPU, Cell(feature, "cli"), factor), target, milliseconds)
    report = features_report(figures, Plan(features=["du", "get", "put"], interfaces=["cli"]))
    assert report.replace(" ", "").splitlines()[2:5] == [
        "|put,cli|1,000bytes|etcdctl|4.00|1.00|4.00|-|4.00|8.00|0.50|-|8.0|",
        "|get,cli|1,000bytes|etcdctl|2.00|1.00|2.00|-|2.00|1.00|2.00|-|1.0|",
        "|du,cli|2,000keys|-|-|1.00|-|-|-|8.00|-|-|8.0|",
    ]
    (lost,) = lost_rows(f"<!-- features -->\n\n{report}\n<!-- end of features -->").splitlines()[2:]
    assert lost.endswith("| put, cli (4.00, 0.50) |")


@pytest.mark.parametrize(
    "options",
    [
        {"interfaces": ["grpc", "gateway", "asyncio", "blocking"]},
        {"interfaces": ["cli"], "features": ["catch-up", "put"]},  # each command starts a process
    ],
)
def test_cases_get_their_results_from_a_real_member(bench, options):
    plan = Plan(keys=10, repeats=2, **options)
    run_features(bench, plan, rounds=1)
    assert not bench.figures.failures
    assert len(bench.figures.rows(CPU)) == len(list(plan.cells()))


def test_a_wrong_result_is_a_failure_and_has_no_time(bench, monkeypatch):
    monkeypatch.setattr("benchmarks.features.connections.Grpc.ask", lambda *_: None)
    run_features(bench, Plan(features=["put"], interfaces=["grpc"], keys=1, repeats=1), rounds=1)
    assert not bench.figures.samples
    assert [failure.partition(", size")[0] for failure in bench.figures.failures] == ["raftkv: put, grpc"]
