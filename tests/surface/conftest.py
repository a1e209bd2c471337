"""The sources of the releases, from the git history."""

import fcntl
import shutil
import subprocess

import pytest

from tests.surface.releases import RELEASES, ROOT


@pytest.fixture(scope="session", params=RELEASES)
def release(request, tmp_path_factory):
    return source_of(request.param, request.config, tmp_path_factory)


@pytest.fixture(scope="session")
def last_release(request, tmp_path_factory):
    return source_of(RELEASES[-1], request.config, tmp_path_factory)


def source_of(commit, config, tmp_path_factory):
    """pytest's workers share the folder, and so its bytecode."""
    own = tmp_path_factory.getbasetemp()
    folder = (own.parent if hasattr(config, "workerinput") else own) / commit
    archive = folder.with_suffix(".zip")
    command = ["git", "archive", "-0", f"--output={archive}", commit, "raftkv", "cli", "chaos", "jepsen_like"]
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            if subprocess.run(command, cwd=ROOT, check=False).returncode:
                pytest.skip(f"this checkout lacks the commit {commit}: git fetch --unshallow")
            shutil.unpack_archive(archive, folder)
            archive.unlink()
    return folder
