"""Follows README.md and docs/start/tutorial.md, starting with an empty directory."""

import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.testing.ports import Ports
from tests.campaigns import FULL
from tests.project.docs.pages import ROOT, Example, blocks, examples
from tests.project.docs.shell import TIMEOUT_S, Shell

TUTORIAL = ROOT / "docs" / "start/tutorial.md"
USUAL_PORTS = ("2379", "22379", "32379")
LEADER = "4243"  # the leader's process in the pages' examples


class Dev:
    """A running `raftkv dev`."""

    def __init__(self, command: list[str], folder: Path, environment: Mapping[str, str]) -> None:
        self._process = subprocess.Popen(command, cwd=folder, env=dict(environment), stdout=subprocess.PIPE, text=True)
        self._nodes: dict[str, str] = {}
        self.leader = ""

    def wait_for_leader(self) -> None:
        """Reads the output up to the line that names the leader."""
        assert self._process.stdout is not None
        timer = threading.Timer(TIMEOUT_S, self._process.kill)
        timer.start()
        shown = ""
        for line in self._process.stdout:
            shown += line
            if node := re.match(r"(\w+) \| process (\d+) ", line):
                self._nodes[node[1]] = node[2]
            if (leader := re.match(r"leader \| (\w+)", line)) and leader[1] in self._nodes:
                self.leader = self._nodes[leader[1]]
                break
        timer.cancel()
        assert self.leader, shown

    def stop(self) -> None:
        """Ctrl-C."""
        self._process.terminate()
        self._process.communicate(timeout=TIMEOUT_S)
        assert self._process.returncode == 0


@contextmanager
def dev(raftkv: Path, folder: Path, environment: Mapping[str, str]) -> Iterator[tuple[str, list[str]]]:
    """Starts a cluster like that of the pages, on free ports. Yields the process id of its leader, and its ports."""
    with Ports() as ports:
        first = ports.take_row(6)
        running = Dev([str(raftkv), "dev", "--data-dir", "cluster", "--base-port", str(first)], folder, environment)
        try:
            running.wait_for_leader()
            client_ports = [str(first + 2 * node) for node in range(3)]
            for port in client_ports:  # two members elect a leader while the third one still starts
                with BlockingClient(f"127.0.0.1:{port}", timeout=TIMEOUT_S) as client:
                    client.get("key")
            yield running.leader, client_ports
        finally:
            running.stop()


def adapt(text: str, leader: str, ports: Sequence[str]) -> str:
    """Returns the page's text with the ports and the leader's process of this cluster."""
    found = dict(zip(USUAL_PORTS, ports, strict=True)) | {LEADER: leader}
    return re.sub(rf"(?<=127\.0\.0\.1:)\d+|\b{LEADER}\b", lambda match: found[match[0]], text)


@pytest.fixture
def reader(tmp_path: Path) -> dict[str, str]:
    """The environment of a new user, without variables and programs of this checkout. `raftkv` is a link to the source tree."""
    (tmp_path / "raftkv").symlink_to(ROOT)
    ours = ("PYTHON", "RAFTKV", "ETCDCTL", "VIRTUAL_ENV", "COV")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(ours) or name.endswith("_TIMEOUT")}
    kept["PATH"] = os.pathsep.join(part for part in kept["PATH"].split(os.pathsep) if ".venv" not in part)
    return kept | {"PIP_DISABLE_PIP_VERSION_CHECK": "1", "PIP_NO_COMPILE": "1", "PIP_QUIET": "3"}


def commands_of(page: Path) -> list[Example]:
    return [example for block in blocks(page) if block.language == "console" for example in examples(block.text)]


@pytest.mark.timeout(300)  # installs raftkv with its dependencies
def test_the_tutorial_from_an_empty_directory(tmp_path: Path, reader: dict[str, str]) -> None:
    """`test_the_readme` runs its election, and tests/torch/test_guides.py its training job."""
    commands = commands_of(TUTORIAL)
    start = next(number for number, example in enumerate(commands) if example.command == "raftkv dev --data-dir cluster")
    installed = tmp_path / "venv" / "bin"
    if not FULL:  # installing takes a minute, so the short form skips it
        (tmp_path / "venv").symlink_to(sys.prefix)
    with Shell(tmp_path, reader) as shell:
        for example in commands[:start]:
            if FULL or "venv" not in example.command or example.command.startswith("export"):
                shell.type(example.command, example.output)
        with dev(installed / "raftkv", tmp_path, reader) as leader_and_ports:
            for example in commands[start + 1 :]:
                shell.type(adapt(example.command, *leader_and_ports), adapt(example.output, *leader_and_ports))
        if FULL:  # the installed package is complete: nothing is imported from the source tree
            shell.type(
                f"{installed}/python -c 'import raftkv.server.node, raftkv_chaos.sim, raftkv_jepsen; print(raftkv.__file__)'",
                f"{installed.parent}...\n",
            )


def test_the_election_of_the_tutorial_is_that_of_the_readme() -> None:
    ours, readme = (next(each for each in blocks(page) if each.language == "python") for page in (TUTORIAL, ROOT / "README.md"))
    assert ours == readme


def test_the_readme(tmp_path: Path, reader: dict[str, str]) -> None:
    """tests/project/installed runs its chaos run, and tests/torch its training job."""
    page = ROOT / "README.md"
    start, *commands, chaos = commands_of(page)
    assert (start.command, chaos.command.split()[0]) == ("raftkv dev", "raftkv-chaos")
    (program,) = (block.text for block in blocks(page) if block.language == "python")
    environment = reader | {"PATH": f"{sys.prefix}/bin{os.pathsep}{reader['PATH']}"}
    with dev(Path(sys.prefix, "bin", "raftkv"), tmp_path, reader) as leader_and_ports, Shell(tmp_path, environment) as shell:
        (tmp_path / "scheduler.py").write_text(adapt(program, *leader_and_ports))
        command = [sys.executable, "-u", tmp_path / "scheduler.py"]
        with subprocess.Popen(command, env=reader, stdout=subprocess.PIPE) as first:
            led = [first.stdout.readline(), first.stdout.readline()]
            with subprocess.Popen(command, env=reader, stdout=subprocess.PIPE) as second:
                first.terminate()
                led.append(second.stdout.readline())
                second.terminate()
        assert all(line.startswith(b"leading with token") for line in led)
        assert led[0] == led[1] != led[2]
        for example in commands:
            shell.type(adapt(example.command, *leader_and_ports), adapt(example.output, *leader_and_ports))
