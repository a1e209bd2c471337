"""The part "an old store": its verdict, and that all its requests get the answers that they expect."""

from benchmarks.__main__ import main
from benchmarks.bench import Bench
from benchmarks.figures import Figures
from benchmarks.load import Load
from benchmarks.old_store import ANSWER, CPU, REQUESTS, Cells, cell_row, old_store_report, run_old_store
from benchmarks.section import read_section
from raftkv_chaos.rigs.raftkv import RaftkvCluster


def test_report_names_the_cells_that_are_slow_or_grow():
    figures = Figures()
    for name, factor, etcd, raftkv, answer in (
        ("get", "N", 2.0, 1.0, 1),
        ("get", "10 N", 2.0, 4.0, 1),
        ("list", "N", 1.0, 1.4, 10),
        ("list", "10 N", 20.0, 14.0, 100),
        ("backup", "N", 4.0, 1.0, 10),
        ("backup", "10 N", 40.0, 9.0, 10),
    ):
        for quantity, target, value in ((CPU, "etcd", etcd), (CPU, "raftkv", raftkv), (ANSWER, "raftkv", answer)):
            figures.add(cell_row(quantity, "churn", REQUESTS[name], factor), target, value)
    lines = old_store_report(figures, Cells(stores=["churn"], requests=["list", "get", "count", "backup"])).splitlines()
    assert lines[2].replace(" ", "") == "|get|2.00|1.00|2.00|2.00|4.00|0.50|-/-|-/-|"
    assert [line for line in lines[6:] if line] == [
        "raftkv needs less CPU time than etcd in 4 of 6 measurements.",
        "Cells that need more than 1.5 times the CPU time of etcd:",
        "- get, after churn: 2.0 times at 10 N",
        "Cells whose CPU time grows more than 1.5 times as fast as their answer and as etcd's time:",
        "- get, after churn: 4.0 times the CPU time for 1.0 times the answer (etcd: 1.0 times)",
        "Cells whose CPU time grows more than 1.5 times as fast as their answer only:",
        "- backup, after churn: 9.0 times the CPU time for 1.0 times the answer (etcd: 10.0 times)",
    ]


def test_writing_one_part_keeps_the_machine_of_the_others(tmp_path, monkeypatch):
    document = tmp_path / "benchmarks.md"
    document.write_text("<!-- machine -->\n\n- first\n\n<!-- end of machine -->\n<!-- old -->\n<!-- end of old -->\n")
    page = tmp_path / "page.md"
    page.write_text("<!-- main -->\n<!-- end of main -->\n<!-- lost -->\n<!-- end of lost -->\n")
    monkeypatch.setattr("benchmarks.__main__.DOCUMENT", document)
    monkeypatch.setattr("benchmarks.__main__.PAGE", page)
    monkeypatch.setattr("benchmarks.__main__.run_old_store", lambda *_, **__: None)
    monkeypatch.setattr("sys.argv", ["benchmarks", "--parts", "old", "--write"])
    for name, last_line in (("second", "- second"), ("first", "Rounds: 1; N = 100 (`--parts old`).")):
        monkeypatch.setattr("benchmarks.machine.facts", lambda _, name=name: [name])
        assert main() == 0
        assert read_section(document, "machine") == "- first"
        assert read_section(document, "old").splitlines()[-1] == last_line


def test_requests_get_their_answers_from_a_real_member(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.old_store.FACTORS", {"N": 1})
    for name in ("old_store.REPEAT_S", "machine.MAX_IDLE_POLLS"):
        monkeypatch.setattr(f"benchmarks.{name}", 0)
    for name in ("READ_SAMPLES", "WRITE_SAMPLES"):
        monkeypatch.setattr(f"benchmarks.old_store.{name}", 2)
    monkeypatch.setattr("benchmarks.aged_store.TRANSACTIONS", 2)
    bench = Bench([RaftkvCluster], Load(tmp_path / "unused"), tmp_path)
    requests = [name for name in REQUESTS if name != "expiry"]  # it would wait for a TTL
    run_old_store(bench, Cells(stores=["churn"], requests=requests, size=10), rounds=1)
    assert not bench.figures.failures
    assert len(bench.figures.rows(CPU)) == len(requests)
