"""The server from which workers are forked. By default it ends when its standard input does, and then kills them."""

import atexit
import builtins
import contextlib
import gc
import json
import os
import pickle
import runpy
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from select import select
from types import ModuleType
from typing import NamedTuple, NoReturn

from raftkv._runtime.file_times import REFRESH_S, refresh_tree
from raftkv._runtime.log_line import log_line
from raftkv.preloaded import ADDRESS, passed_signals
from raftkv.preloaded.comparison import ForkCheck
from raftkv.preloaded.imports import Imports
from raftkv.preloaded.record import Record, RecordedImports
from raftkv.training.observer import sitecustomize as observer

REQUEST_TIMEOUT_S = 10.0
MAX_FOLDER_BYTES = 84
"""The path of a socket has at most 107 bytes, of which its own folder and name take 23."""
RECORD = "record"
DIFFERENCE = "difference"
"""The files beside the socket that the server and its workers write for the agent."""
KEEP_ORPHANS, CLOSE = b"k", b"c"
"""The agent's requests on the server's standard input."""


class PreloadedServer:
    """Runs a server until it is closed or this process ends, and puts its address into the environment.

    If the server ends early, for example because it cannot import a module, workers start without it.
    `checked`: it records its imports, and each worker warns if its own would differ.
    `kills_orphans`: if false, only `close` kills the workers, and after the end of this process it ends with the last one.
    """

    def __init__(
        self,
        modules: Sequence[str],
        *,
        checked: bool = False,
        environment: Mapping[str, str] = os.environ,
        kills_orphans: bool = True,
    ) -> None:
        parent = None if len(tempfile.gettempdirb()) <= MAX_FOLDER_BYTES else "/tmp"  # noqa: S108 (for mkdtemp)
        address = str(
            Path(tempfile.mkdtemp(prefix="raftkv-", dir=parent)) / "socket"
        )  # in a folder that only this user can enter
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(address)
            listener.listen(socket.SOMAXCONN)  # workers that start while the server imports modules wait for it
            descriptor = listener.fileno()
            self._process = subprocess.Popen(  # noqa: S603  # this package
                [sys.executable, "-u", "-m", "raftkv.preloaded.server_main", str(descriptor), str(checked), *modules],
                stdin=subprocess.PIPE,
                env=environment,  # as for the workers: without variables that C code has set, such as readline's COLUMNS
                pass_fds=[descriptor],
                start_new_session=True,
            )
        self._kills_orphans = kills_orphans
        self._request(KEEP_ORPHANS)
        os.environ[ADDRESS] = address
        self.folder = Path(address).parent
        """It ends with the server."""
        self._record: Record | None = None

    @property
    def running(self) -> bool:
        """Also while it imports."""
        return self._process.poll() is None

    def record(self) -> Record | None:
        """None until a checked server has done its imports."""
        if self._record is None:
            with contextlib.suppress(OSError):
                self._record = pickle.loads((self.folder / RECORD).read_bytes())  # noqa: S301 (only this user can enter the folder)
        return self._record

    def take_difference(self) -> str:
        """What a forked worker has warned of since the last call; "": nothing."""
        with contextlib.suppress(OSError):
            if text := (self.folder / DIFFERENCE).read_bytes():
                (self.folder / DIFFERENCE).unlink()
                return os.fsdecode(text)
        return ""

    def stop_forking(self) -> None:
        """Its workers go on, and later proxies run their programs themselves."""
        (self.folder / "socket").unlink(missing_ok=True)

    def close(self) -> None:
        """Ends the server and its workers."""
        os.environ.pop(ADDRESS, None)
        self._request(CLOSE)
        self._process.communicate()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _request(self, request: bytes) -> None:
        pipe = self._process.stdin
        if not self._kills_orphans and pipe is not None and not pipe.closed:
            with contextlib.suppress(BrokenPipeError):
                os.write(pipe.fileno(), request)


class ForkedProcess(NamedTuple):
    """A forked process."""

    pid: int
    proxy: socket.socket
    link: Path
    """For `worker_behind`."""


class Program(NamedTuple):
    """The arguments of a worker, and the environment of its proxy."""

    arguments: list[str]
    environment: dict[str, str]
    directory: str
    proxy: int
    """Its process id."""
    cpus: list[int]

    def run(self, imports: Imports, path_entry: str, *, prepare: Callable[[], None] | None = None) -> None:
        """Runs it as `python` would. `path_entry`: what Python has put first in sys.path for the server. `prepare` runs last before it."""
        os.chdir(self.directory)
        os.sched_setaffinity(0, self.cpus)
        environment = observer.restored(self.environment)
        if obstacle := imports.obstacle(environment):
            log_line(
                f"this worker starts without preloaded modules, because they {obstacle} when they are imported."
                " Leave the module that does so out of --rdzv-conf preload"
            )
            self._start_python()
        is_module = self.arguments[0] == "-m"
        if not is_module and not os.access(self.arguments[0], os.R_OK):
            self._start_python()  # for its message and its exit code
        sys.argv = self.arguments[is_module:]
        if not sys.flags.safe_path:
            own = self.directory if is_module else str(Path(sys.argv[0]).resolve().parent)
            sys.path[:] = [own if entry is path_entry else entry for entry in sys.path]
        imports.renew(environment)
        observer.observe(self.environment.get(observer.ADDRESS, ""), self.environment.get(observer.IMPORTS_ADDRESS, ""))
        if prepare is not None:
            prepare()
        _run_as_main(sys.argv[0], is_module=is_module)

    def _start_python(self) -> NoReturn:
        os.execve(sys.executable, [sys.executable, "-u", *self.arguments], self.environment)  # noqa: S606  # as the proxy would


def _run_as_main(target: str, *, is_module: bool) -> None:
    """Keeps `__main__` after the program's end, unlike runpy's public functions: threads and `atexit` may still pickle its classes."""
    main = sys.modules["__main__"] = ModuleType("__main__")
    if "__mp_main__" in sys.modules:  # multiprocessing's alias, by which spawned children name the program's classes
        sys.modules["__mp_main__"] = main
    vars(main).update(__builtins__=builtins, __annotations__={})
    path = str(Path(target).absolute())
    if is_module:
        runpy._run_module_as_main(target)  # type: ignore[attr-defined]  # noqa: SLF001 (the function that `python -m` calls)
    elif path.endswith(".py"):
        loader = SourceFileLoader("__main__", path)
        vars(main).update(__file__=path, __cached__=None, __loader__=loader)
        exec(compile(loader.get_data(path), path, "exec", dont_inherit=True), vars(main))  # noqa: S102 (the user's program)
    else:  # it may be a folder, an archive or bytecode
        runpy.run_path(target, run_name="__main__")


class Server:
    """Forks workers, and reports how they end."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._has_agent = True
        self._keeps_orphans = False
        self._workers: list[ForkedProcess] = []
        self._proxies: dict[socket.socket, int] = {}
        """The workers by the connections to their proxies, which are readable when the proxy was killed."""
        self._signals, self._wakeup = socket.socketpair()
        """The first is readable when a worker has ended. conda-forge's Python and kernels before 5.3 lack `pidfd_open`."""

    def serve(self) -> Program | None:
        """Returns None at the server's end, and in each worker what it has to run."""
        self._wakeup.setblocking(False)
        wakeup = signal.set_wakeup_fd(self._wakeup.fileno())
        handler = signal.signal(signal.SIGCHLD, lambda *_: None)
        with self._signals, self._wakeup:
            try:
                return self._serve()
            finally:
                signal.signal(signal.SIGCHLD, handler or signal.SIG_DFL)  # None: C code had set it
                signal.set_wakeup_fd(wakeup)

    def _serve(self) -> Program | None:
        while self._has_agent or self._workers:
            ready = select([*[sys.stdin] * self._has_agent, self._listener, self._signals, *self._proxies], [], [], REFRESH_S)[
                0
            ]
            refresh_tree(Path(self._listener.getsockname()).parent)
            if sys.stdin in ready and not self._read_request():
                for worker in self._workers:
                    os.killpg(worker.pid, signal.SIGKILL)
                return None
            for proxy in self._proxies.keys() & ready:
                os.killpg(self._proxies.pop(proxy), signal.SIGKILL)
            if self._signals in ready:
                self._signals.recv(4096)
                for worker in list(self._workers):
                    self._report_if_ended(worker)
            if self._listener in ready and (program := self._fork(self._listener.accept()[0])) is not None:
                return program
        return None

    def _read_request(self) -> bool:
        """Returns whether the workers go on."""
        request = os.read(sys.stdin.fileno(), 1)
        self._has_agent = bool(request)
        self._keeps_orphans |= request == KEEP_ORPHANS
        return self._keeps_orphans and request != CLOSE

    def _report_if_ended(self, worker: ForkedProcess) -> None:
        ended, status = os.waitpid(worker.pid, os.WNOHANG)
        if not ended:
            return
        self._workers.remove(worker)
        worker.link.unlink(missing_ok=True)
        code = os.waitstatus_to_exitcode(status)
        with contextlib.suppress(OSError), worker.proxy:
            worker.proxy.sendall(struct.pack("i", code))
        self._proxies.pop(worker.proxy, None)

    def _fork(self, proxy: socket.socket) -> Program | None:
        """Returns the program in the new process."""
        try:
            program, output = _received(proxy)
        except OSError, ValueError:  # the proxy was killed
            proxy.close()
            return None
        pid = os.fork()
        with contextlib.suppress(OSError):
            os.setpgid(pid, pid or os.getpid())  # both processes do this, so that the group exists for both
        if pid:
            for descriptor in output:
                os.close(descriptor)
            link = Path(self._listener.getsockname()).with_name(str(program.proxy))
            with contextlib.suppress(OSError):
                link.symlink_to(str(pid))
            with contextlib.suppress(OSError):  # the proxy was killed; its connection is readable, which ends the worker
                proxy.sendall(struct.pack("i", pid))
            self._workers.append(ForkedProcess(pid, proxy, link))
            self._proxies[proxy] = pid
            return None
        for number, descriptor in enumerate(output):
            os.dup2(descriptor, number)
            os.close(descriptor)
        for connection in (self._listener, proxy, *self._proxies):
            connection.close()
        return program


def _received(proxy: socket.socket) -> tuple[Program, list[int]]:
    """The program, and the standard input, output and error output of the proxy."""
    proxy.settimeout(REQUEST_TIMEOUT_S)
    output = socket.recv_fds(proxy, 1, 3)[1]
    try:
        with proxy.makefile("rb") as lines:
            return Program(**json.loads(lines.readline())), output
    except OSError, ValueError:
        for descriptor in output:
            os.close(descriptor)
        raise


def _warn(folder: Path, difference: str) -> None:
    log_line(f"WARNING: this preloaded worker may not run as a new process would, because {difference}")
    (folder / DIFFERENCE).write_bytes(os.fsencode(difference))


def _keep_modules_with_globals(preloaded: set[str]) -> None:
    """Makes Python finalize the program's globals, such as a file with buffered lines, even if a frozen object refers to them.

    The last garbage collection skips those, but Python then clears the globals of each module that is still alive.
    """
    for name, module in sys.modules.copy().items():
        if name not in preloaded and type(module) is ModuleType:
            vars(module)["__raftkv_module__"] = module


def main() -> None:
    """Returns in the server at its end, and in each worker at the end of its program."""
    descriptor, checked, *modules = sys.argv[1:]
    listener = socket.socket(fileno=int(descriptor))
    address = Path(listener.getsockname())
    program, path_entry = None, sys.path[0]
    # A scheduler may signal every process of the job, and the workers need time to save.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, passed_signals())
    prepare = None
    try:
        imports = RecordedImports(modules) if checked == "True" else Imports(modules)
        if isinstance(imports, RecordedImports):
            record = imports.record()
            record.write(address.with_name(RECORD))
            prepare = ForkCheck(record, partial(_warn, address.parent)).begin
        gc.freeze()  # garbage collection in the workers would otherwise copy the memory that they share
        atexit.register(_keep_modules_with_globals, preloaded=sys.modules.keys() - {"__main__"})
        program = Server(listener).serve()
    finally:
        if program is None:
            shutil.rmtree(address.parent, ignore_errors=True)  # a worker may still log its imports there
    if program is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        program.run(imports, path_entry, prepare=prepare)
