"""Whatever runs or kills the clients, a correct store gets `ok`, and a stale read gets a violation."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv_jepsen.testing import check_history, load_history

MORE = [pytest.param(range(first, first + 40), marks=pytest.mark.exhaustive) for first in range(10, 410, 40)]


@pytest.mark.parametrize("seeds", [range(10), *MORE], ids=str)
def test_random_runs_get_the_verdict_of_their_store(seeds, tmp_path):
    subprocess.run([sys.executable, Path(__file__).with_name("recorded_runs.py"), tmp_path, *map(str, seeds)], check=True)
    for seed in seeds:
        verdicts = [check_history(load_history(tmp_path / f"{seed}-{name}"), "register") for name in ("correct", "stale")]
        assert [each.validity for each in verdicts] == ["ok", "violation"], (seed, verdicts[0].findings)
