"""Uses raftkv-client as installed in the environment RAFTKV_CLIENT_INSTALLED, which has nothing else."""

import os
import subprocess
import textwrap
import tomllib
from pathlib import Path

import pytest

from raftkv.testing import Cluster

pytestmark = pytest.mark.client

ROOT = Path(__file__).parents[3]


def python(program, *arguments):
    command = [Path(os.environ["RAFTKV_CLIENT_INSTALLED"], "bin/python"), "-I", "-c", textwrap.dedent(program), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)


def test_it_installs_two_other_packages_in_the_versions_of_the_full_one():
    listed = python("import importlib.metadata as m; print(*sorted(each.name for each in m.distributions()))")
    assert listed.stdout == "hpack protobuf raftkv-client\n"
    full, client = (
        tomllib.loads((folder / "pyproject.toml").read_text())["project"] for folder in (ROOT, ROOT / "raftkv-client")
    )
    assert set(client["dependencies"]) < set(full["dependencies"])
    assert client["requires-python"] == full["requires-python"].partition(",")[0]  # only the server has an upper bound


def test_a_program_leads_an_election_and_can_import_every_name_of_the_client():
    program = """
        import asyncio, sys
        from raftkv.client import *

        client = Client(sys.argv[1])

        @client.leader_only("scheduler", ttl=30)
        async def schedule(leadership):
            await client.put("state", "running")

        asyncio.run(schedule())
        with BlockingClient(sys.argv[1]) as blocking, blocking.lock("reader"):
            print(blocking.get("state").value)
    """
    with Cluster(1) as cluster:
        done = python(program, cluster.nodes[0].endpoint)
    assert (done.stdout, done.stderr) == ("b'running'\n", "")


@pytest.mark.parametrize(
    "program",
    [
        "import raftkv.server.node",
        "import raftkv.tcpstore",
        "import raftkv._cluster.config",
        "from raftkv.testing import Cluster",
        "from raftkv.client import Client; Client(transport='grpcio')",
    ],
)
def test_a_part_that_needs_the_full_package_says_so(program):
    assert "install the full package" in python(program).stderr.splitlines()[-1]
