"""The part "keepalives" runs on a real member with TLS and a user."""

from benchmarks.bench import Bench
from benchmarks.keepalives import WAIT, run_keepalives
from benchmarks.load import Load
from raftkv_chaos.rigs.raftkv import RaftkvCluster


def test_each_change_is_applied_and_measured(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.machine.MAX_IDLE_POLLS", 0)
    bench = Bench([RaftkvCluster], Load(tmp_path / "unused"), tmp_path)
    run_keepalives(bench, keys=600, rounds=1)
    assert len(bench.figures.rows(WAIT)) == 4
