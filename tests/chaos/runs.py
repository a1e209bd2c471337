"""Runs `raftkv-chaos run` as a process."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.campaigns import campaign

COMMAND = (sys.executable, "-m", "raftkv_chaos.command", "run")


def chaos(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs it to the end with the results in `folder`."""
    command = [*COMMAND, "--folder", str(folder), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=campaign(110, 400), check=False)


def passed(done: subprocess.CompletedProcess[str], folder: Path) -> dict[str, Any]:
    """Checks that no promise was broken, and returns verdicts.json. On a busy machine a workload may get too few responses to be
    judged, so that there is no result; the log, the nodes and the store always have one.
    """
    facts: dict[str, Any] = json.loads((folder / "verdicts.json").read_text())
    verdicts = facts["verdicts"]
    undecided = {name for name, verdict in verdicts.items() if verdict["validity"] != "ok"}
    assert all("void: only" in finding for name in undecided for finding in verdicts[name]["findings"]), done.stdout
    assert not undecided & {"store", "log", "nodes", "output", "healing"}, done.stdout
    assert done.returncode == (2 if undecided else 0), done.stdout + done.stderr
    return facts
