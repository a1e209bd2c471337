"""raftkv and raftkv-client both install the folder `raftkv`. If it is not that of the commands, they stop with the repair."""

import subprocess
import sys
import sysconfig

import pytest

from tests.surface.releases import ROOT


def refusal(folder, *packages, module="raftkv_cli.main"):
    """Runs `serve` with these packages in place of the checkout's, and returns its only line."""
    for each in packages:
        (folder / each.name).symlink_to(each)
    command = [sys.executable, "-S", "-m", module, "serve", "--help"]
    variables = {"PYTHONPATH": sysconfig.get_path("purelib")}
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False, timeout=100)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, done.stdout) == (1, "")
    assert "pip uninstall raftkv raftkv-client" in line
    return line


def test_this_client_does_not_upgrade_the_server_of_the_last_release(last_release, tmp_path):
    assert "overwritten" in refusal(tmp_path, last_release / "cli/raftkv_cli", ROOT / "raftkv")


def test_the_client_of_the_last_release_does_not_downgrade_this_server(last_release, tmp_path):
    assert "overwritten" in refusal(tmp_path, ROOT / "cli/raftkv_cli", last_release / "raftkv")


@pytest.mark.parametrize("module", ["raftkv_cli.main", "raftkv_chaos.command", "raftkv_jepsen.command"])
@pytest.mark.parametrize("left", ["other", "raftkv"])
def test_commands_notice_that_the_client_was_uninstalled(tmp_path, module, left):
    (tmp_path / left).mkdir()
    commands = [ROOT / each for each in ("cli/raftkv_cli", "chaos/raftkv_chaos", "jepsen_like/raftkv_jepsen")]
    assert "deleted" in refusal(tmp_path, *commands, module=module)
