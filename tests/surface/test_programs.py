"""Programs that were written from the manual of a release behave as they did on it.

Each file in programs/COMMIT is a whole program that uses only what that release offered, and fails unless it sees the
documented behaviour. It starts in an empty folder, with a member of its own in RAFTKV_ENDPOINTS.
"""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.embed.process import Process
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.releases import ROOT, environment_of

pytestmark = pytest.mark.timeout(300)

PROGRAMS = sorted(Path(__file__).parent.glob("programs/*/*.py"))
MARKS = {"torch": pytest.mark.torch, "lightning": pytest.mark.frameworks}


def case(program, *others):
    marks = [mark for package, mark in MARKS.items() if package in program.read_text()]
    return pytest.param(program, *others, id=f"{program.parent.name}/{program.stem}", marks=marks)


def exit_code(program, tree, cluster, folder):
    folder.mkdir()
    environment = environment_of(tree) | {"RAFTKV_ENDPOINTS": cluster.nodes[0].endpoint}
    with subprocess.Popen([sys.executable, "-P", program], cwd=folder, env=environment, start_new_session=True) as process:
        try:
            return process.wait(240)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("program", [case(program) for program in PROGRAMS])
def test_a_released_program_passes_on_this_version(program, raftkv_node, tmp_path):
    assert exit_code(program, ROOT, raftkv_node, tmp_path / "work") == 0


@pytest.mark.exhaustive
@pytest.mark.parametrize(("program", "release"), [case(each, each.parent.name) for each in PROGRAMS], indirect=["release"])
@pytest.mark.parametrize("member", ["released", "upgraded"])
def test_a_released_program_passes_on_its_release(program, release, member, tmp_path):
    cluster = RaftkvCluster(tmp_path)
    (node,) = cluster.nodes
    if member == "released":
        node.process = Process("release", node.process.command, log=node.log, environment=environment_of(release))
    with cluster:
        assert exit_code(program, release, cluster, tmp_path / "work") == 0
