"""Runs `raftkv-chaos run --target etcd`, which applies the same faults and checks to a real etcd."""

import os
from pathlib import Path

import pytest

from raftkv_chaos.rigs.etcd import ETCD
from tests.chaos.runs import chaos, passed


@pytest.mark.exhaustive
def test_etcd_gets_the_same_faults_except_clocks_and_disks(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", f"{ETCD.parent}:{os.environ['PATH']}")
    options = ["--target", "etcd", "--time", "4", "--seed", "2", "--nemesis", "kill,clock", "--rate", "60"]
    done = chaos(tmp_path / "run", *options, "--workload", "register,append,watch,lock,lease")
    passed(done, tmp_path / "run")
    assert "skipped: clock: etcd is a Go program" in done.stdout
