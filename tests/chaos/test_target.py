"""Which etcd `--target etcd` runs, and what it is excused."""

import os
import sys
from pathlib import Path

import pytest

from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.target import etcd
from raftkv_chaos.rigs.etcd import ETCD
from tests.suites import WITHOUT_ETCD


def put_on_path(folder, monkeypatch, output):
    (folder / "etcd").write_text(f"#!/bin/sh\necho '{output}'\n")
    (folder / "etcd").chmod(0o755)
    monkeypatch.setenv("PATH", os.pathsep.join([str(Path(sys.executable).parent), str(folder)]))


def test_the_etcd_on_the_path_comes_first_and_is_excused_nothing(tmp_path, monkeypatch):
    put_on_path(tmp_path, monkeypatch, "etcd Version: 3.6.4")
    target = etcd()
    assert target.program == (str(tmp_path / "etcd"),)
    assert (target.known_violations, target.skipped_workloads, target.manual_progress) == ({}, {}, True)


def test_a_program_that_is_no_etcd_is_refused(tmp_path, monkeypatch):
    put_on_path(tmp_path, monkeypatch, "hello")
    with pytest.raises(LiveError, match="does not print a version"):
        etcd()


@pytest.mark.skipif(not ETCD.exists(), reason=WITHOUT_ETCD)
def test_the_packaged_server_runs_without_its_script_and_with_its_known_violations(monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent))
    target = etcd()
    assert target.program == (str(ETCD),)
    assert "early" in target.known_violations
