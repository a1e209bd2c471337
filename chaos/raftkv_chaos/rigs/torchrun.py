"""Jobs of stock torchrun on this machine, for rehearsals, benchmarks and tests."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psutil

from raftkv.embed.process import Process

TORCHRUN = ("-m", "torch.distributed.run")
PRELOADED = ("-m", "raftkv.preloaded")
"""Before a script or another `-m`: forks it from a process that has done its imports."""


class Torchrun(Process):
    """A running agent."""

    ignored_variables = ("",)

    def __init__(
        self, name: str, arguments: Sequence[str], folder: Path, environment: Mapping[str, str], directory: Path | None = None
    ) -> None:
        """Starts Python with these arguments and only these variables. `folder` gets its log, and `directory` is its current one."""
        chdir = () if directory is None else ("env", "-C", str(directory))
        super().__init__(name, [*chdir, sys.executable, *arguments], log=folder / f"{name}.log", environment=environment)
        self.start()

    @property
    def process(self) -> subprocess.Popen[bytes]:
        """The agent alone, without its workers."""
        assert self._popen is not None
        return self._popen

    def said(self, pattern: str) -> list[Any]:
        """The matches in its output and that of its workers."""
        return re.findall(pattern, self.log.read_text())

    def kill(self) -> None:
        """Also kills all that it has started, as the loss of a node does. Does nothing after its end."""
        for child in descendants(self.pid) if self.running else ():
            with suppress(ProcessLookupError):  # it has ended with its parent
                os.kill(child, signal.SIGKILL)
        self.process.kill()
        self.process.wait()


class TorchrunJob(ExitStack):
    """Agents that run one program under one id, and end with the block."""

    def __init__(
        self, folder: Path, torchrun: Sequence[str], program: Sequence[str], environment: Mapping[str, str], conf: str = ""
    ) -> None:
        """`torchrun`: the arguments of Python up to the program, without the --rdzv-conf, which is `conf`."""
        super().__init__()
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.agents: dict[str, Torchrun] = {}
        self.environment = environment
        self._torchrun = torchrun
        self._program = program
        self._conf = conf

    def add(self, name: str = "", conf: str = "", **variables: str) -> Torchrun:
        """Starts an agent with further options and variables. One that has the name of an earlier one continues its log."""
        name = name or f"agent-{len(self.agents)}"
        arguments = [*self._torchrun, f"--rdzv-conf={','.join(filter(None, [self._conf, conf]))}", *self._program]
        self.agents[name] = self._launch(name, arguments, {**self.environment, **variables})
        return self.agents[name]

    def _launch(self, name: str, arguments: Sequence[str], environment: Mapping[str, str]) -> Torchrun:
        agent = Torchrun(name, arguments, self.folder, environment)
        self.callback(agent.end)
        return agent

    def running(self) -> list[Torchrun]:
        """In the order of their first starts."""
        return [agent for agent in self.agents.values() if agent.running]

    def output(self) -> str:
        """Of one agent after the other."""
        return "".join(agent.log.read_text() for agent in self.agents.values())

    def said(self, pattern: str) -> list[Any]:
        """The matches in that."""
        return re.findall(pattern, self.output())


def rendezvous_flags(job: str, endpoints: str, backend: str = "raftkv") -> list[str]:
    """The flags of torchrun that name a job."""
    return [f"--rdzv-backend={backend}", f"--rdzv-endpoint={endpoints}", f"--rdzv-id={job}"]


def descendants(pid: int) -> list[int]:
    """The processes that a process has started, and theirs."""
    try:
        return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    except psutil.NoSuchProcess:
        return []
