"""Runs inside each Python worker, and sends its stack and its exception to the agent: on request, and when it exits.

The program must not notice it. So it restores the environment, runs the `sitecustomize` that it hides, and installs no hook for
exceptions or signals; it only watches `sys.exit` and `exit`, because Python drops a SystemExit before it runs `atexit`.
It imports only built-in modules, because the program may have a `json.py` or an older Python.
Its thread starts only with the import of torch, which may start threads too, and ends before a call that needs a single thread.

The first packet is the local rank. Each further one has texts with NUL between them: the time, EXITING or RUNNING, the reading of the
collectives (collectives.py), the stack, those of other threads, UNCAUGHT or HANDLED, and then type, message, place and innermost file
of each exception, from the last to the one that began the chain. The answer to POLL has the state POLLED, and ends after the reading.
That to SAMPLE has the state SAMPLED, and then `Collectives.sample`. That to WAIT has WAITED, and the result of waits.py.
If the agent is killed, the observer connects once more, because a reaper may have its socket (raftkv/client/jobs/stops/reaper.py).

After a restart it also times the imports of libraries, and sends the names of slow ones to another socket (torch/_launch/preloading.py).
"""
# ruff: noqa: BLE001, PTH120, S110 (no error may reach the program, and pathlib and contextlib would be imports)

import _signal  # type: ignore[import-not-found]
import _socket
import _thread
import atexit
import os
import sys
from _thread import allocate_lock, start_new_thread  # these three lines bind the functions before gevent replaces them
from os import read, write
from time import monotonic, sleep, time  # noqa: TID251 (raftkv._runtime.clock would be an import)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from raftkv.training.observer.frames import Calls

ADDRESS = "RAFTKV_OBSERVER"
"""The variable with the agent's address and the worker's local rank."""
IMPORTS_ADDRESS = "RAFTKV_IMPORT_TIMES"
"""The variable with the agent's address for the names of slow imports."""
IMPORT_LOGS = "RAFTKV_IMPORT_LOGS"
"""The variable with the folder for the events of import_events.py."""
SLOW_IMPORTS_S = 10.0
"""For all imports of a worker together."""
SLOW_MODULE_S = 0.2
READ_THEIR_RANK = ("lightning", "lightning_fabric", "pytorch_lightning", "torchmetrics")
"""Libraries that cannot be preloaded. The ones that they import can."""
FOLDER = os.path.dirname(__file__)
LIBRARIES = (os.path.dirname(os.__file__), os.path.dirname(os.path.dirname(FOLDER)) + os.sep, "<frozen")
EXITING, RUNNING, UNCAUGHT, HANDLED = "exiting", "running", "uncaught", "handled"
POLLED, SAMPLED, WAITED = "polled", "sampled", "waited"
SAMPLE, WAIT = b"s", b"w"
POLL, STACK, RECORDER, THREADS = b"p", b"?", b"r", b"t"
"""The agent's requests. The last two are as STACK, with gloo's flight recorder, which takes up to 50 ms, or with the other threads."""
MAX_THREADS = 12
MAX_CHAIN = 4
MAX_TEXT = 1000
EXIT_WAIT_S = 5.0
SINGLE_THREADED_CALLS = ("unshare", "setns")


def additions(environment: "dict[str, str]", address: str) -> "dict[str, str]":
    """For the agent: the variables that make a worker with this environment run this module."""
    folders = [FOLDER]
    if "PYTHONPATH" in environment:
        folders.append(environment["PYTHONPATH"] or FOLDER)  # an empty entry would add the working directory
    return {ADDRESS: address, "PYTHONPATH": os.pathsep.join(folders)}


def restored(environment: "dict[str, str]") -> "dict[str, str]":
    """The environment without the agent's additions."""
    original = {name: value for name, value in environment.items() if name not in (ADDRESS, IMPORTS_ADDRESS)}
    first, separator, others = original.get("PYTHONPATH", "").partition(os.pathsep)
    if first == FOLDER and separator:
        original["PYTHONPATH"] = "" if others == FOLDER else others
    elif first == FOLDER:
        del original["PYTHONPATH"]
    return original


def observe(address: str, imports_address: str = "") -> None:
    """Call it on the main thread. Does nothing if there is no such agent."""
    try:
        if address and hasattr(_signal, "valid_signals"):  # from Python 3.8 on
            _Observer(address).start()
            if imports_address:
                sys.meta_path.insert(0, _ImportTimer(imports_address))
    except Exception:
        pass


class _ImportTimer:
    """A finder that finds nothing. The time between two of its calls counts for the outermost library that is still being imported.

    So it misses the time after a library's last import. The program's own modules never count, because they may do anything, even train.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._main = _thread.get_ident()
        self._outermost = ""
        self._called_at = 0.0
        self._seconds: dict[str, float] = {}
        self._sent = ""

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:  # noqa: ARG002 (a finder's)
        if not self._address or _thread.get_ident() != self._main:
            return
        try:
            before, self._called_at = self._called_at, monotonic()
            if self._is_importing_library():
                self._seconds[self._outermost] = self._seconds.get(self._outermost, 0.0) + self._called_at - before
                self._send_if_slow()
            else:
                self._outermost = fullname
        except Exception:  # the agent has logged its hint
            self._address = ""

    def _is_importing_library(self) -> bool:
        spec = getattr(sys.modules.get(self._outermost), "__spec__", None)
        if spec is None or not getattr(spec, "_initializing", False):
            return False
        return "-packages/" in (spec.origin or "") and self._outermost.partition(".")[0] not in READ_THEIR_RANK

    def _send_if_slow(self) -> None:
        if sum(self._seconds.values()) <= SLOW_IMPORTS_S:
            return
        names = ";".join(name for name, seconds in self._seconds.items() if seconds >= SLOW_MODULE_S)
        if names != self._sent:
            self._sent = names
            connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
            try:
                connection.sendto(names.encode(), _socket.MSG_DONTWAIT, f"\0{self._address}")
            finally:
                connection.close()


class _Observer:
    def __init__(self, address: str) -> None:
        self._address = address
        self._descriptor = _connected(address)
        self._socket = os.fstat(self._descriptor)
        self._pid = os.getpid()
        self._main = _thread.get_ident()
        self._may_start_thread = True
        self._task: str | None = None
        """The thread's folder in /proc; empty while the thread starts."""
        self._frames = _loaded("frames")
        self._collectives: Any = None
        self._waits: Any = None
        self._reading = allocate_lock()
        """Held during a reading, and from the exit on: a thread that is inside torch when the interpreter ends aborts the process."""
        self._exit_chain: list[str] = []
        """The exceptions at the last `sys.exit`, if that was a failing one in an `except` block."""

    def start(self) -> None:
        atexit.register(self._at_exit)
        self._watch_exits()
        for name in SINGLE_THREADED_CALLS:
            self._guard_in_os(name)
        self._guard_in_ctypes()
        if "torch" in sys.modules:
            self._start_thread()
        else:
            sys.meta_path.insert(0, self)

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:  # noqa: ARG002 (a finder's)
        """Finds nothing. It stays in `sys.meta_path`, because its caller iterates over that list."""
        if fullname == "torch" and self._may_start_thread:
            self._start_thread()
        elif fullname == "ctypes._endian":  # the last import of ctypes
            self._guard_in_ctypes()

    def _watch_exits(self) -> None:
        def noted(code: object) -> SystemExit:
            self._note_exit(code)
            return SystemExit(code)

        sys.exit = _watched(sys.exit, self._note_exit)
        vars(sys.modules["_sitebuiltins"])["SystemExit"] = noted  # `exit` and `quit` raise what this name returns

    def _note_exit(self, code: object) -> None:
        """Keeps only texts, because an exception holds the frames with all their tensors."""
        try:
            if _thread.get_ident() == self._main:
                handled = sys.exc_info()[1]
                while isinstance(handled, SystemExit):
                    handled = handled.__context__
                self._exit_chain = []
                if handled is not None and code not in (None, 0):
                    self._exit_chain = [
                        "SystemExit",
                        str(int(code)) if isinstance(code, int) else "1",
                        "",
                        "",
                        *_chain(handled),
                    ]
        except Exception:
            pass

    def _guard_in_os(self, name: str) -> None:
        if not hasattr(os, name):  # before Python 3.12
            return
        call = getattr(os, name)

        def guarded(*args: object, **options: object) -> None:
            self.end_thread()
            call(*args, **options)

        guarded.__module__ = "os"  # so that it can still be pickled
        guarded.__name__ = guarded.__qualname__ = name
        setattr(os, name, guarded)

    def _guard_in_ctypes(self) -> None:
        library = getattr(sys.modules.get("ctypes"), "CDLL", None)
        if library is not None:
            for name in SINGLE_THREADED_CALLS:
                setattr(library, name, _GuardedSymbol(self))

    def end_thread(self) -> None:
        """Waits up to a second until the kernel has removed it. The exit is still reported."""
        self._may_start_thread, self._address = False, ""
        try:
            if self._task is None or not self._is_connected():
                return
            connection = _socket.socket(fileno=os.dup(self._descriptor))
            connection.shutdown(_socket.SHUT_RD)
            connection.close()
            deadline = time() + 1
            while (not self._task or os.access(self._task, os.F_OK)) and time() < deadline:
                sleep(0.001)
            _signal.sigpending()  # takes the lock under which the kernel removes a thread
            self._task = None
        except Exception:
            pass

    def _start_thread(self) -> None:
        self._may_start_thread = False
        self._task = ""
        mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, _signal.valid_signals())  # the thread inherits it
        try:
            start_new_thread(self._serve, ())
        except RuntimeError:  # at the limit of threads
            return
        finally:
            _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)
        if sys.version_info >= (3, 12):
            os.register_at_fork(before=self._hide_from_fork)

    def _hide_from_fork(self) -> None:
        """Python warns of a fork beside threads. This one holds no lock that a child needs, so only the program's own count."""
        try:
            filters = sys.modules["warnings"].filters  # `filterwarnings` would make earlier warnings appear again
            message = sys.modules["re"].compile(rf"This process \(pid={self._pid}\) is multi-threaded")
            ignored = ("ignore", message, DeprecationWarning, None, 0)
            if ignored in filters:
                filters.remove(ignored)
            if len(self._frames.threads()) <= 1 + (self._task is not None):
                filters.insert(0, ignored)
        except Exception:
            pass

    def _is_connected(self) -> bool:
        """The program may have forked, or have closed all descriptors and opened a file under this number."""
        return os.getpid() == self._pid and os.path.samestat(self._socket, os.fstat(self._descriptor))

    def _serve(self) -> None:
        self._task = f"/proc/self/task/{_thread.get_native_id()}"
        try:
            self._answer_requests()
            if self._address and self._is_connected():
                descriptor = _connected(self._address)
                os.dup2(descriptor, self._descriptor, inheritable=False)
                os.close(descriptor)
                self._socket = os.fstat(self._descriptor)
                self._answer_requests()
        except Exception:
            pass

    def _answer_requests(self) -> None:
        try:
            while self._is_connected() and (request := read(self._descriptor, 1)):
                with self._reading:
                    self._send({POLL: POLLED, SAMPLE: SAMPLED, WAIT: WAITED}.get(request, RUNNING), request)
        except ConnectionResetError:
            pass

    def _at_exit(self) -> None:
        if os.getpid() == self._pid:
            self._reading.acquire(timeout=EXIT_WAIT_S)
            self._send(EXITING, RECORDER)

    def _send(self, state: str, request: bytes) -> None:
        try:
            if self._is_connected():
                calls = self._frames.calls_of(self._main)
                if state == SAMPLED:
                    texts = [str(monotonic()), state, *self._reader().sample(calls)]
                elif state == WAITED:
                    texts = [str(time()), state, self._read_wait()]
                else:
                    texts = [str(time()), state, self._read_collectives(calls, recorder=request == RECORDER)]
                if state in (RUNNING, EXITING):
                    texts += [self._frames.stack_text(calls), self._other_threads() if request == THREADS else ""]
                    texts += self._exceptions(exiting=state == EXITING)
                write(self._descriptor, "\0".join(each.replace("\0", " ") for each in texts).encode(errors="replace"))
        except Exception:
            pass

    def _reader(self) -> "Any":
        if self._collectives is None:
            self._collectives = _loaded("collectives").Collectives(is_library, _loaded("activities"))
        return self._collectives

    def _read_collectives(self, calls: "Calls", *, recorder: bool) -> str:
        """Empty if that fails."""
        try:
            if "torch" not in sys.modules:
                return ""
            return str(self._reader().read(calls, recorder=recorder))
        except Exception:
            return ""

    def _read_wait(self) -> str:
        """Empty if that fails."""
        try:
            self._waits = self._waits or _loaded("waits")
            return str(self._waits.wait_of(self._main, self._frames.calls_of, self._reader()))
        except Exception:
            return ""

    def _other_threads(self) -> str:
        """`threading.enumerate` would take a lock."""
        known = getattr(sys.modules.get("threading"), "_active", {})
        others = [each for each in self._frames.threads() if each not in (self._main, _thread.get_ident())]
        lines = []
        for thread in others[:MAX_THREADS]:
            lines.append(f"thread {str(getattr(known.get(thread), 'name', thread))[:100]}:")
            lines += [f"  {line}" for line in self._frames.stack_text(self._frames.calls_of(thread)).splitlines()]
        if len(others) > MAX_THREADS:
            lines.append(f"... (threads left out: {len(others) - MAX_THREADS})")
        return "\n".join(lines)

    def _exceptions(self, *, exiting: bool) -> "list[str]":
        error = getattr(sys, "last_value", None)
        if error is None and exiting and self._exit_chain:
            return [HANDLED, *self._exit_chain]
        texts = [HANDLED if error is None else UNCAUGHT]
        if error is None:
            error = self._frames.handled_by(self._main)
        return texts + _chain(error)


def _connected(address: str) -> int:
    """Any user can take the name after the agent's end."""
    name, _, local_rank = address.partition("/")
    connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    try:
        connection.connect(f"\0{name}")
        if memoryview(connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, 12)).cast("I")[1] != os.geteuid():
            raise PermissionError
        connection.send(local_rank.encode())
        return connection.detach()
    finally:
        connection.close()


def _loaded(name: str) -> "Any":
    """Runs a module of this folder. It is not imported, so that it is in nothing that the program sees."""
    module = type(sys)(name)
    exec(__loader__.__class__(name, f"{FOLDER}/{name}.py").get_code(name), vars(module))  # type: ignore[name-defined]  # noqa: S102
    return module


class _GuardedSymbol:
    """An attribute of `ctypes.CDLL` that ends the thread, and leaves the lookup to `CDLL.__getattr__`."""

    def __init__(self, observer: _Observer) -> None:
        self._observer = observer

    def __get__(self, library: object, owner: object = None) -> "_GuardedSymbol":
        if library is None:
            return self
        self._observer.end_thread()
        raise AttributeError


def _watched(leave: "Any", note: "Callable[[object], None]") -> "Any":
    """Returns a `sys.exit` that first calls `note` with the code. A function would bind as a method, and add a frame to tracebacks."""

    class Call:
        """Python runs `__new__`, and after its return `__init__`, with the same arguments."""

        def __new__(cls, *args: object, **_: object) -> "Any":
            note(args[0] if args else None)
            return object.__new__(cls)

        __init__ = staticmethod(leave)

    class Exit:
        __call__ = Call
        __module__, __doc__, __wrapped__ = "sys", leave.__doc__, staticmethod(leave)

        def __getattr__(self, name: str) -> object:
            return getattr(leave, name)

        def __repr__(self) -> str:
            return repr(leave)

        def __reduce__(self) -> str:
            return "exit"

    return Exit()


def shortened(text: str, limit: int) -> str:
    """Keeps both ends, because an error from a DataLoader has its own message last."""
    return text if len(text) <= limit else f"{text[: limit // 2]} ... {text[-(limit // 2) :]}"


def _chain(error: "BaseException | None") -> "list[str]":
    texts: list[str] = []
    for _ in range(MAX_CHAIN):
        if error is None:
            break
        texts += [shortened(each, MAX_TEXT) for each in (type(error).__name__, _message(error), *_place(error))]
        error = error.__context__ if error.__cause__ is None else error.__cause__
    return texts


def _message(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return ""


def _place(error: BaseException) -> "tuple[str, str]":
    """The innermost call outside of libraries, or else the innermost one; and the file that has raised."""
    own = innermost = file = ""
    trace = error.__traceback__
    while trace is not None:
        code = trace.tb_frame.f_code
        file = code.co_filename
        innermost = f"{file.rpartition(os.sep)[2]}:{trace.tb_lineno} in {code.co_name}"
        if not is_library(file):
            own = innermost
        trace = trace.tb_next
    return own or innermost, file


def is_library(file: str) -> bool:
    """Whether a file belongs to Python, an installed package or raftkv."""
    return "-packages/" in file or file.startswith(LIBRARIES)


def _log_imports(folder: str) -> None:
    try:
        if folder:
            names: dict[str, Any] = {"__name__": "import_events"}
            exec(__loader__.__class__("import_events", f"{FOLDER}/import_events.py").get_code("import_events"), names)  # type: ignore[name-defined]  # noqa: S102
            names["log_to"](folder)
    except Exception:
        pass


def _at_startup() -> None:
    sys.path[:] = [each for each in sys.path if each != FOLDER]
    if "raftkv.preloaded" not in getattr(sys, "orig_argv", ())[:4]:  # a proxy passes the variables on to its worker
        observe(os.environ.pop(ADDRESS, ""), os.environ.pop(IMPORTS_ADDRESS, ""))
        path = restored(dict(os.environ)).get("PYTHONPATH")
        if path is None:
            os.environ.pop("PYTHONPATH", None)
        else:
            os.environ["PYTHONPATH"] = path
        _log_imports(os.environ.pop(IMPORT_LOGS, ""))
    del sys.modules[__name__]
    __import__(__name__)  # if there is no other, `site` ignores the error


if __name__ == "sitecustomize":
    _at_startup()
