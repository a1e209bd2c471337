"""docs/applications/client.md as users try it: typed into a notebook, IPython or `python -m asyncio`, and row by row of the table for users of other clients."""

import ast
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import BlockingClient, BlockingLeadership
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.client.guides import EXAMPLE, GUIDE
from tests.harness.raftkv import RaftkvCluster

CODE = re.compile(r"`([^`]+)`")
JUPYTER = """
import asyncio, json, sys
from IPython.core.interactiveshell import InteractiveShell

async def notebook():  # as ipykernel does: all cells on one event loop, which runs on between them
    shell = InteractiveShell.instance()
    for cell in json.load(sys.stdin):
        (await shell.run_cell_async(cell, transformed_cell=shell.transform_cell(cell))).raise_error()

asyncio.run(notebook())
"""
TERMINAL = """
import json, sys
from IPython.core.interactiveshell import InteractiveShell

for cell in json.load(sys.stdin):
    InteractiveShell.instance().run_cell(cell).raise_error()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    """One node at the endpoint of the guide."""
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


def typed(command: list[str], text: str, folder: Path) -> str:
    """Returns the output of the typed lines."""
    environment = os.environ | {"IPYTHONDIR": str(folder)}
    done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=90, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("program", [JUPYTER, TERMINAL], ids=["notebook", "terminal"])
def test_the_guide_works_in_a_notebook(cluster: ServerCluster, client: BlockingClient, tmp_path: Path, program: str) -> None:
    text = GUIDE.read_text().replace("127.0.0.1:2379", cluster.endpoints[0])
    client.delete(b"\0", from_key=True)  # the keys of the other tests
    cells = [example[1] for example in EXAMPLE.finditer(text)]
    typed([sys.executable, "-c", program], json.dumps(cells), tmp_path)


def test_the_guide_works_in_the_console_of_asyncio(cluster: ServerCluster, tmp_path: Path) -> None:
    lines = [
        "from raftkv.client import Client",
        f"client = Client('{cluster.endpoints[0]}')",
        "async with client.lock('console'): await client.counter('console').add()",
        "",
        "await client.counter('console').get() + 41",
    ]
    assert "42" in typed([sys.executable, "-m", "asyncio"], "\n".join(lines) + "\n", tmp_path)


def rows() -> list[list[str]]:
    """Yields the cells of each row, without its name."""
    table = GUIDE.read_text().partition("| task | kazoo |")[2].partition("\n\n")[0]
    return [line.strip("|").split("|")[1:] for line in table.splitlines()[2:]]


def test_the_table_for_users_of_other_clients_has_working_code(client: BlockingClient) -> None:
    def work(leadership: BlockingLeadership) -> bool:
        return leadership.verify()

    client.put("app/x", "1")
    names = {"client": client, "work": work}
    for row in rows():
        *others, (ours, *decorated) = map(CODE.findall, row)
        assert all(ast.parse(code) for cell in others for code in cell)
        if ours.startswith("with "):
            exec(ours, names)
        elif decorated:
            assert eval(f"{ours.removeprefix('@')}({decorated[0]})()", names)
        else:
            assert eval(ours, names), ours
