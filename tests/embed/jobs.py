"""The nodes of a job with embedded members, as processes."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.testing.ports import Ports
from tests.embed.leftovers import kill_all, processes_with


class Job:
    def __init__(self, folder, ports, stack):
        self.folder, self.ports, self.stack = folder, ports, stack
        self.members = folder / "members"
        self.move(1)

    def move(self, members):
        self.endpoints = ",".join(f"127.0.0.1:{self.ports.take_row(2)}" for _ in range(members))

    def start(self, name="a", nodes=1, **options):
        variables = {"endpoints": self.endpoints, "embed": "true", "embed_dir": self.members, **options}
        environment = os.environ | {f"RAFTKV_{name.upper()}": str(value) for name, value in variables.items()}
        command = [sys.executable, Path(__file__).with_name("node.py"), str(nodes), name]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        node = self.stack.enter_context(subprocess.Popen(command, env=environment, text=True, **pipes))
        self.stack.callback(node.kill)
        return node

    def run(self, *commands, **options):
        """Returns the checkpoints after the first command, and the messages."""
        node = self.start(**options)
        output, errors = node.communicate("".join(f"{each}\n" for each in commands))
        assert node.returncode == 0, errors
        assert not processes_with(self.members)
        return output.splitlines()[0], errors


def send(command, *nodes):
    for node in nodes:
        node.stdin.write(f"{command}\n")
        node.stdin.flush()
    return [node.stdout.readline().strip() or node.stderr.read() for node in nodes]


@pytest.fixture
def job(tmp_path):
    with Ports() as ports, ExitStack() as stack:
        stack.callback(kill_all, tmp_path)
        yield Job(tmp_path, ports, stack)
