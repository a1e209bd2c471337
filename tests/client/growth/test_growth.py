"""Nothing grows in a client or a member when a program repeats an operation."""

import json
import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.builtin_transport, pytest.mark.timeout(300)]

ROOT = str(Path(__file__).parents[3])
WITHOUT_ROW = {
    "only the client itself calls it": (
        "GrpcioOptions.uses_proxy",
        "HeldLease.on_lease_not_found",
        "Signal.clear",
        "TLSConfig.context",
    ),
    "it waits for a failed renewal": ("*Lease.wait_lost",),
    "it belongs to a launcher, or to a failed world of several nodes": ("NodeAgent.*", "Handover.*"),
}


def has_reason(operation):
    return any(fnmatchcase(operation, pattern) for patterns in WITHOUT_ROW.values() for pattern in patterns)


def test_each_public_operation_is_repeated_and_leaves_nothing_behind():
    command = [
        sys.executable,
        "-c",
        f"import sys; sys.path.append({ROOT!r}); from tests.client.growth import repeat; repeat.main([])",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert [each for each in report.pop("not called") if not has_reason(each)] == [], "add these to operations.py"
    assert report == {"kept clients": {}, "dropped clients": {}}
