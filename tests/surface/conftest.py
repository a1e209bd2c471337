"""The sources of the releases, from the git history."""

import shutil
import subprocess

import pytest

from tests.surface.releases import RELEASES, ROOT


@pytest.fixture(scope="session", params=RELEASES)
def release(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp(request.param)
    command = ["git", "archive", f"--output={folder / 'source.zip'}", request.param, "raftkv", "cli", "chaos", "jepsen_like"]
    if subprocess.run(command, cwd=ROOT, check=False).returncode:
        pytest.skip(f"this checkout lacks the commit {request.param}: git fetch --unshallow")
    shutil.unpack_archive(folder / "source.zip", folder)
    return folder
