"""Runs torchrun under one backend, and records what its workers ran. Each launcher is forked from a preloaded process."""

import os
import re
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.preloaded.proxies import worker_behind
from raftkv.testing.ports import Ports
from tests.embed.user_tls import user_tls
from tests.torch.agents import PATIENCE_S, Agent, agents, descendants, wait_until

C10D, STANDING, EMBEDDED = BACKENDS = ("c10d", "standing", "embedded")
MODULES = ["torch.distributed.launcher.api", "raftkv.torch._launch.handler"]
AT_IMPORT = {"OMP_NUM_THREADS": "1", "PYTHONUNBUFFERED": "1", "PYTEST_CURRENT_TEST": ""}
"""torch reads these when it is imported, so launchers are forked only if they have the values of the preloaded process."""
FORKED = ("-m", "raftkv.preloaded", "-m", "torch.distributed.run")
PROXY = "-m raftkv.preloaded "
SCRIPT = """#!/bin/sh
note() { echo "$1" >> "$LAUNCHER.ran"; }
await() { until [ -e "$1" ]; do sleep 0.05; done; }
once() { mkdir "$LAUNCHER.once" 2>/dev/null; }
note "$RANK/$WORLD_SIZE"
eval "$WORK"
"""
"""The work is in a variable, so that nodes can behave differently with the same command."""
PYTHON_SCRIPT = """import os, sys
assert "wave" in sys.modules or not {forked}, "this worker is not preloaded"
import wave
os.execv(sys.argv[0].removesuffix(".py"), sys.argv)
"""
"""Stands before each of those scripts if the agents preload."""


class Launcher(Agent):
    @property
    def pid(self):
        return worker_behind(self.process.pid)

    def ran(self):
        notes = self.log.with_suffix(".ran")
        return sorted(notes.read_text().split()) if notes.exists() else []

    def until_ran(self, notes=1):
        wait_until(lambda: len(self.ran()) >= notes, self)
        return self

    def kill(self):
        """As the loss of its machine, except that an embedded member stays: it stands for those of other hosts."""
        if self.process.poll() is None:
            agent = self.pid
            for pid in (agent, *descendants(agent)):
                with suppress(OSError):
                    if b"raftkv-embed" not in Path(f"/proc/{pid}/cmdline").read_bytes() or pid == agent:
                        os.kill(pid, signal.SIGKILL)
            self.process.wait()


class Launches(ExitStack):
    """The launchers of one situation, which share an id. Their nodes are named by letters, and `a` hosts the store of c10d."""

    def __init__(self, backend, folder, endpoints, *, preloading=""):
        """`preloading`: all workers are Python programs, which are preloaded by the "option" alone, or from the first round on by the "proxy"."""
        super().__init__()
        self._preloading = preloading
        self.backend, self.folder, self.id = backend, folder / backend, folder.name
        self.launchers = []
        ports = self.enter_context(Ports())
        self.endpoint = endpoints if backend == STANDING else f"127.0.0.1:{ports.take()}"
        self._peer_port = ports.take()
        tls = user_tls(folder / "tls") if backend == EMBEDDED else None
        self.job = (
            self.enter_context(BlockingClient(self.endpoint, tls=tls, timeout=PATIENCE_S)).rendezvous(self.id)
            if backend != C10D
            else None
        )
        self.folder.mkdir()
        for name in ("train", "evaluate"):
            (self.folder / name).write_text(SCRIPT)
            (self.folder / name).chmod(0o755)
            if preloading:
                (self.folder / f"{name}.py").write_text(PYTHON_SCRIPT.format(forked=preloading == "proxy"))

    def flags(self, node, conf="", ours=""):
        """`conf` is for all backends, and `ours` for raftkv."""
        options = [f"is_host={node == 'a'}"] if self.backend == C10D else [f"machine={node}", "success_delay=0", ours]
        if self._preloading and "preload=" not in ours:
            options.append("preload=wave")
        if self.backend == EMBEDDED:
            options.append(f"embed=true,embed_dir={self.folder}/raftkv-embed,embed_peer_port={self._peer_port}")
        return {
            "rdzv-backend": "c10d" if self.backend == C10D else "raftkv",
            "rdzv-endpoint": self.endpoint,
            "rdzv-id": self.id,
            "rdzv-conf": ",".join(filter(None, [*options, conf])),
            "local-addr": f"127.0.0.{1 + 'abcd'.index(node)}",
        }

    def start(
        self,
        node="a",
        options="",
        work="",
        *,
        program="--no-python ./train",
        conf="",
        ours="",
        flags=None,
        python=FORKED,
        **variables,
    ):
        name = f"{len(self.launchers)}{node}"
        proxy = PROXY if self._preloading == "proxy" else ""
        if self._preloading and program.startswith(PROXY):
            program, ours = proxy + program.removeprefix(PROXY), "preload=torch"
        elif self._preloading:
            program = re.sub(r"--no-python (\S+)", rf"{proxy}\1.py", program)
        flags = self.flags(node, conf, ours) if flags is None else flags
        if self._preloading and "preload=" not in flags.get("rdzv-conf", "preload="):  # the situation has replaced the options
            flags = flags | {"rdzv-conf": f"{flags['rdzv-conf']},preload=wave"}
        arguments = [*(f"--{flag}={value}" for flag, value in flags.items()), *options.split(), *program.split()]
        environment = {**AT_IMPORT, "LAUNCHER": name, "WORK": work, **variables}
        launcher = Launcher(name, arguments, folder=self.folder, environment=environment, launcher=python)
        self.enter_context(agents(launcher))
        self.launchers.append(launcher)
        return launcher

    def run(self, nodes="a", *arguments, **options):
        for launcher in [self.start(node, *arguments, **options) for node in nodes]:
            launcher.wait()

    def touch(self, name):
        (self.folder / name).touch()

    def outcome(self):
        """For each launcher: the sorted notes of its workers, and its exit code."""
        codes = [launcher.wait() for launcher in self.launchers]
        return "; ".join(" ".join([*each.ran(), f"exit {code}"]) for each, code in zip(self.launchers, codes, strict=True))
