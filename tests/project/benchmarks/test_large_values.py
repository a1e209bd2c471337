"""The part "large" reads what it has written from a real member."""

from benchmarks.bench import Bench
from benchmarks.large_values import READ_CPU, run_large_values
from benchmarks.load import Load
from raftkv_chaos.rigs.raftkv import RaftkvCluster


def test_values_are_read_after_a_restart(tmp_path, monkeypatch):
    for name, value in (("MAX_KEYS", 3), ("READ_SAMPLES", 1), ("CLUSTER_SIZES", (1,))):
        monkeypatch.setattr(f"benchmarks.large_values.{name}", value)
    monkeypatch.setattr("benchmarks.machine.MAX_IDLE_POLLS", 0)
    bench = Bench([RaftkvCluster], Load(tmp_path / "unused"), tmp_path)
    run_large_values(bench, value_sizes=[100_000], passes=2, rounds=1)
    assert not bench.figures.failures
    assert [row.label for row in bench.figures.rows(READ_CPU)] == ["get, 100 KB", "list, 100 KB", "watch, 100 KB"]
