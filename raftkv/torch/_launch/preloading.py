"""The agent's part of `--rdzv-conf preload`: starts the workers through raftkv.preloaded, or names the option that would do so.

    torchrun's command for a worker     python -u train.py --lr 0.1
    with the option                     python -u -m raftkv.preloaded train.py --lr 0.1

Both commands are the same program to identity.py, so the nodes of a job may differ in the option. The finding decides in each round:

    finding    workers                         comes from
    none       plain, and log their imports    the start, an edited script, a changed file of a preloaded module
    same       forked, and check again         those logs, or another node
    differs    plain                           those logs, that check, or another node

A command that has the proxy already is never changed.
"""

import os
import shutil
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from importlib.machinery import PathFinder
from pathlib import Path

from torch.distributed.elastic.agent.server.api import SimpleElasticAgent

from raftkv._runtime.clock import SystemClock
from raftkv._runtime.log_line import log_line
from raftkv.client import Client
from raftkv.client.jobs.participant import Participant
from raftkv.client.jobs.worker import JOB_NAMING
from raftkv.preloaded.server import PreloadedServer
from raftkv.preloaded.trial import Trial
from raftkv.torch._launch.identity import program_of
from raftkv.torch._launch.launcher import calling_agent
from raftkv.torch._launch.preload_findings import SAME, Finding, JobFindings
from raftkv.training.observer import sitecustomize as observer

PROXY = ("-m", "raftkv.preloaded")
BEFORE_PROXY = (
    "collections",
    "contextlib",
    "functools",
    "importlib",
    "keyword",
    "operator",
    "reprlib",
    "threading",
    "types",
    "warnings",
)
"""`python -m` may import these before the proxy can remove the working directory from its path."""
QUIET_S = 10.0
"""The hint waits this long for further modules. torch imports some only when the program has built its model."""
MAX_PACKET_BYTES = 4096
POLL_S = 1.0
RECORD_TIMEOUT_S = 10.0
"""A restart waits this long for a server that is slower than the plain workers were."""
CLOCK = SystemClock()


class Preloading:
    """Of one agent. `modules`: the option's value."""

    def __init__(self, modules: Sequence[str] | None) -> None:
        self.kills_orphans = True
        """Whether forked workers are killed if this agent is."""
        self._modules = modules or ()
        self._server: PreloadedServer | None = None
        self._environment: dict[str, str] = {}
        """The server's, which has nothing of a round."""
        self._choice: CommandChoice | None = None
        self._hint: ImportHint | None = None
        self._has_begun = False

    def begin_round(self) -> None:
        """Call it before the node joins a round, so that the server imports the modules while the node waits for the others."""
        agent = calling_agent()
        obstacle = "" if agent is None else _obstacle(agent)
        if self._modules and self._server is None:
            self._environment = dict(os.environ)
            # Also with an obstacle, because a wrapper may run the proxy itself.
            self._server = PreloadedServer(self._modules, checked=True, kills_orphans=self.kills_orphans)
            if agent is not None and not _has_proxy(agent):
                if obstacle:
                    _log_plain_start(obstacle)
                else:
                    self._choice = CommandChoice(agent, self._modules, self._server)
        # The first start reads the modules from the disk, so its time is not that of a restart.
        if self._has_begun and self._hint is None and agent is not None and not obstacle:
            self._hint = ImportHint(self._modules)
        self._has_begun = True

    def share_findings(self, client: Client, participant: Participant) -> None:
        """Call it when the node is connected. Does not block."""
        if self._choice is not None:
            self._choice.job = JobFindings(client, participant)

    def choose_command(self, *, keeps_workers: bool) -> None:
        """Call it directly before the workers start. `keeps_workers`: some stay from the last round, and would end with their server."""
        if self._server is None:
            return
        record = self._server.record()
        changed = "" if record is None else record.changed_file()
        if changed and keeps_workers:
            _log_plain_start(f"{changed} has changed")
            self._server.stop_forking()
        elif changed:
            log_line(f"--rdzv-conf preload: {changed} has changed, so the modules are imported again")
            self._server.close()
            self._server = PreloadedServer(
                self._modules, checked=True, environment=self._environment, kills_orphans=self.kills_orphans
            )
        if self._choice is not None:
            self._choice.choose(self._server)

    def close(self) -> None:
        """Ends the server and its workers. Idempotent."""
        if self._hint is not None:
            self._hint.close()
        if self._choice is not None:
            self._choice.close()
            self._choice = None
        if self._server is not None:
            self._server.close()
            self._server = None


class CommandChoice:
    """Follows the table at the head of this module. A thread keeps the finding current, so that a spare has it before any node is lost."""

    def __init__(self, agent: SimpleElasticAgent, modules: Sequence[str], server: PreloadedServer) -> None:
        self.job: JobFindings | None = None
        self._agent = agent
        self._modules = modules
        self._server = server
        self._reloads = 0
        self._arguments = agent.get_worker_group().spec.args
        self._program = self._program_digest()
        self._finding: Finding | None = None
        self._trial: Trial | None = None
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="raftkv preloading", daemon=True)
        self._thread.start()

    def choose(self, server: PreloadedServer) -> None:
        """Sets the command of the next workers."""
        with self._lock:
            if server is not self._server:
                self._server = server
                self._reloads += 1
            program = self._program_digest()
            if program != self._program:
                self._program = program
                self._finding = None
                self._end_trial()
            self._wait_for_record()
            self._observe()
            self._read_job()
            self._explain_open_trial()
            self._end_trial()
            if self._finding is None:
                self._begin_trial()
            proxy = PROXY if self._finding == SAME else ()
            first = int(self._arguments[0] == "-u")
            self._agent.get_worker_group().spec.args = (*self._arguments[:first], *proxy, *self._arguments[first:])

    def close(self) -> None:
        """Logs a difference that the last workers have shown."""
        self._closed.set()
        self._thread.join()
        self._observe()
        self._end_trial()

    def _run(self) -> None:
        while not self._closed.wait(POLL_S):
            with self._lock:
                self._observe()
                if self._finding is None and self._trial is None and self._server.running:
                    self._read_job()
                if self._finding is not None and self.job is not None:
                    self.job.publish(self._program, self._finding)

    def _program_digest(self) -> str:
        program = program_of(self._agent)
        facts = [self._modules, self._reloads, program.target, program.arguments, program.script()]
        return sha256(ascii(facts).encode()).hexdigest()[:16]

    def _observe(self) -> None:
        if difference := self._server.take_difference():
            self._accept(Finding(difference))
        record = self._server.record()
        if self._trial is None or record is None:
            return
        with suppress(OSError):  # the folder has ended with the server
            self._trial.read(record, CLOCK.now())
            if self._trial.difference() or not self._trial.missing(record):
                self._accept(Finding(self._trial.difference()))

    def _read_job(self) -> None:
        if self.job is not None and (finding := self.job.read(self._program)) is not None:
            self._accept(finding)

    def _accept(self, finding: Finding) -> None:
        """A difference is final."""
        if self._finding in {None, SAME}:
            self._finding = finding
            if finding.difference:
                _log_plain_start(finding.difference)

    def _wait_for_record(self) -> None:
        deadline = CLOCK.now() + RECORD_TIMEOUT_S
        while self._trial is not None and self._server.running and self._server.record() is None and CLOCK.now() < deadline:
            self._closed.wait(POLL_S / 20)

    def _explain_open_trial(self) -> None:
        record = self._server.record()
        if self._finding is None and self._trial is not None and record is not None:
            log_line(
                f"--rdzv-conf preload: no worker has imported {', '.join(self._trial.missing(record))} yet, "
                "so those of this round are not forked either"
            )

    def _begin_trial(self) -> None:
        with suppress(OSError):  # the server has ended
            self._trial = Trial(self._server.folder)
            os.environ[observer.IMPORT_LOGS] = str(self._trial.folder)

    def _end_trial(self) -> None:
        os.environ.pop(observer.IMPORT_LOGS, None)
        if self._trial is not None:
            self._trial.close()
            self._trial = None


def _log_plain_start(reason: str) -> None:
    log_line(f"--rdzv-conf preload: the agent starts the workers as new processes, because {reason}")


def _has_proxy(agent: SimpleElasticAgent) -> bool:
    return any(isinstance(each, str) and each == PROXY[-1] for each in agent.get_worker_group().spec.args)


def _obstacle(agent: SimpleElasticAgent) -> str:
    """Why a fork of the server cannot stand for this agent's command, with the remedy; "": it can."""
    program, entrypoint = program_of(agent), agent.get_worker_group().spec.entrypoint
    in_wrapper = "To be preloaded, it has to run `python -m raftkv.preloaded SCRIPT`"
    if sys.platform != "linux":
        return "preloading needs Linux"
    if not isinstance(entrypoint, str):
        return "they run a function, as with --run-path. Let torchrun run a script or a module"
    if program.kind == "executable":
        return f"they run the program {entrypoint}, as with --no-python. {in_wrapper}"
    if not _is_this_python(entrypoint):
        return f"PYTHON_EXEC is {entrypoint}, and the agent runs {sys.executable}. Unset it, or start torchrun with that Python"
    if program.target.startswith("-"):
        return f"their Python has the flag {program.target}. Remove it, or set its variable instead"
    return _obstacle_in_directory()


def _obstacle_in_directory() -> str:
    for name in BEFORE_PROXY:
        if (own := PathFinder.find_spec(name, [str(Path.cwd())])) is not None and own.origin is not None:
            return f"`python -m` would import {own.origin} in place of Python's module. Rename it"
    return ""


def _is_this_python(command: str) -> bool:
    """`python` and `python3` in one folder are the same. Virtual environments differ, although they link to one file."""
    found, own = Path(shutil.which(command) or command), Path(sys.executable)
    try:
        return found.samefile(own) and found.parent.samefile(own.parent)
    except OSError:
        return False


class ImportHint:
    """Logs once which option would save the imports of the workers that start from now on.

    The observer in a worker sends the names of its slow imports when these have exceeded the limit, and again for each further name.
    """

    def __init__(self, preloaded: Sequence[str]) -> None:
        self._preloaded = preloaded
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind("")  # the kernel chooses a name
        os.environ[observer.IMPORTS_ADDRESS] = self._socket.getsockname()[1:].decode()
        self._thread = threading.Thread(target=self._run, name="raftkv imports", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Logs a hint that is still waiting for further modules. Idempotent."""
        os.environ.pop(observer.IMPORTS_ADDRESS, None)
        with suppress(OSError):
            self._socket.sendto(b"", self._socket.getsockname())  # ends the thread
        self._thread.join()
        self._socket.close()

    def _run(self) -> None:
        slow: list[str] = []
        with suppress(OSError):  # also the timeout
            while packet := self._socket.recv(MAX_PACKET_BYTES):
                names = packet.decode(errors="replace").split(";")
                if all(part.isidentifier() for name in names for part in name.split(".")):
                    slow = max(slow, names, key=len)
                    self._socket.settimeout(QUIET_S)
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RD)  # later packets fail, which ends the measuring in their workers
        # A worker that has imported a module of the option could not be forked, and has logged the reason.
        if slow and set(slow).isdisjoint(self._preloaded):
            option = ";".join([*self._preloaded, *slow])
            options = "RAFTKV_ADOPT" if JOB_NAMING in os.environ else "--rdzv-conf"
            log_line(
                f"the imports of a restarted worker took more than {observer.SLOW_IMPORTS_S:g} s. "
                f"To do them only once, add to {options}: 'preload={option}'"
            )
