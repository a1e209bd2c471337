"""The part "an old store": its verdict, and that all its requests get the answers that they expect."""

from benchmarks.bench import Bench
from benchmarks.figures import Figures
from benchmarks.load import Load
from benchmarks.old_store import ANSWER, CPU, REQUESTS, Cells, cell_row, old_store_report, run_old_store
from raftkv_chaos.rigs.raftkv import RaftkvCluster


def test_report_names_the_cells_that_are_slow_or_grow():
    figures = Figures()
    for name, factor, etcd, raftkv, answer in (
        ("get", "N", 2.0, 1.0, 1),
        ("get", "10 N", 2.0, 4.0, 1),
        ("list", "N", 1.0, 1.4, 10),
        ("list", "10 N", 20.0, 14.0, 100),
    ):
        for quantity, target, value in ((CPU, "etcd", etcd), (CPU, "raftkv", raftkv), (ANSWER, "raftkv", answer)):
            figures.add(cell_row(quantity, "churn", REQUESTS[name], factor), target, value)
    lines = old_store_report(figures, Cells(stores=["churn"], requests=["list", "get", "count"])).splitlines()
    assert lines[2].replace(" ", "") == "|get|2.00|1.00|2.00|2.00|4.00|0.50|-/-|-/-|"
    assert lines[-3:] == [
        "- raftkv needs less CPU time than etcd in 2 of 4 measurements.",
        "- More than 1.5 times as much: get, after churn, 10 N.",
        "- Growing faster than the answer: get, after churn (4.0 times for 1.0 times the answer).",
    ]


def test_requests_get_their_answers_from_a_real_member(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.old_store.FACTORS", {"N": 1})
    for name in ("REPEAT_S", "DEFERRED_S", "MAX_IDLE_POLLS"):
        monkeypatch.setattr(f"benchmarks.old_store.{name}", 0)
    monkeypatch.setattr("benchmarks.aged_store.TRANSACTIONS", 2)
    bench = Bench([RaftkvCluster], Load(tmp_path / "unused"), tmp_path)
    requests = [name for name in REQUESTS if name != "expiry"]  # it would wait for a TTL
    run_old_store(bench, Cells(stores=["churn"], requests=requests, size=10), rounds=1)
    assert not bench.figures.failures
    assert len(bench.figures.rows(CPU)) == len(requests)
