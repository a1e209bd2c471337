"""Only short commands run with fewer garbage collections."""

import subprocess
import sys

import pytest

from raftkv_cli.collector import SHORT_COMMANDS
from raftkv_cli.root import COMMANDS

PROGRAM = """
import atexit, gc
from raftkv_cli.main import main
thresholds, frozen = gc.get_threshold(), gc.get_freeze_count()
atexit.register(lambda: print(gc.get_threshold() != thresholds, gc.get_freeze_count() > frozen))
main()
"""


def test_each_short_command_exists():
    assert COMMANDS.keys() >= SHORT_COMMANDS


@pytest.mark.parametrize(
    ("command", "changed"), [("get", "True True"), ("--user get watch", "False False"), ("member watch", "False False")]
)
def test_long_running_command_keeps_pythons_collector(command, changed):
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, *command.split(), "--help"], text=True)
    assert output.splitlines()[-1] == changed
