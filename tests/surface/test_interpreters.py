"""Processes with different orders of sets apply the entries of jobs alike."""

import pickle
import subprocess
import sys

from tests.campaigns import campaign
from tests.server.state.jobs.reworded import reworded
from tests.surface.releases import ROOT, environment_of
from tests.surface.widest_log import WidestLog

NEW_IN_UNICODE = "\U00011f50.\U0001fa77\U0001fae9"
"""A digit and a symbol of Unicode 15, and a symbol of 16."""


def test_random_logs_with_new_characters_have_equal_effects(tmp_path):
    logs = []
    for seed in range(campaign(3, 60)):
        drawn = WidestLog(seed)
        drawn.run(200)
        logs.append([reworded(entry, NEW_IN_UNICODE).data for entry in drawn.log.fed])
    (tmp_path / "logs").write_bytes(pickle.dumps(logs))

    def digests(order_of_sets):
        command = [sys.executable, "-P", ROOT / "tests/surface/replay_jobs.py", tmp_path / "logs"]
        return subprocess.check_output(command, env=environment_of(ROOT) | {"PYTHONHASHSEED": order_of_sets}).splitlines()

    own, other = digests("1"), digests("2")
    assert len(own) > 200 * len(logs)
    assert next((line for line, second in zip(own, other, strict=True) if line != second), None) is None
