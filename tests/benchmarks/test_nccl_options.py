"""`benchmarks.nccl_options` beside earlier releases."""

import subprocess
from zipfile import ZipFile

import pytest

from benchmarks.nccl_options import ROOT, TRACES, measure

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


def traces_beside(release, folder):
    archive = folder / "source.zip"
    subprocess.run(["git", "archive", f"--output={archive}", release, "raftkv"], cwd=ROOT, check=True)
    with ZipFile(archive) as source:
        source.extractall(folder)
    measured = measure(1, folder)
    return measured.before[TRACES], measured.now[TRACES]


def test_release_that_also_writes_the_trace_keys_once_a_minute_stores_as_much(tmp_path):
    before, now = traces_beside("bf498e7b", tmp_path)
    assert before.stored_bytes == pytest.approx(now.stored_bytes, rel=0.1)
    assert before.requests == now.requests > 0


def test_release_that_writes_each_trace_key_stores_less_with_each_of_more_requests(tmp_path):
    before, now = traces_beside("83f9e9a4", tmp_path)
    assert before.requests > 10 * now.requests
    assert 0 < before.stored_bytes / before.requests < now.stored_bytes / now.requests
