"""A program behaves under `python -m raftkv.preloaded` as under `python`, except that modules are imported already."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.preloaded import ADDRESS
from raftkv.preloaded.proxies import worker_behind
from raftkv.preloaded.server import PreloadedServer

PRELOADED = "ftplib"
"""A module that no program here imports."""
PROGRAM = f"""
import json, os, pickle, signal, sys, time
import beside

class Kept: pass

pickle.loads(pickle.dumps(Kept()))
imported = {PRELOADED!r} in sys.modules
print(json.dumps([sys.argv, os.getcwd(), os.environ["RANK"], sys.stdin.read(), sorted(os.sched_getaffinity(0)), imported]), flush=True)
if len(sys.argv) > 1:
    exec(sys.argv[1])
"""

PICKLES_AT_EXIT = "import atexit; atexit.register(lambda: print(pickle.dumps(Kept()), sys.argv[0]))"

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def server() -> Iterator[None]:
    server = PreloadedServer([PRELOADED])
    yield
    folder = Path(os.environ[ADDRESS]).parent
    server.close()
    assert not folder.exists()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Runs the program as torchrun would."""
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "beside.py").touch()

    def start(*command: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [sys.executable, "-u", *command],
            env={**os.environ, "RANK": "5"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=tmp_path,
            text=True,
            start_new_session=True,
        )
        return started.enter_context(process)

    with ExitStack() as started:
        yield start


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize(
    "command",
    [
        ["program.py"],
        ["-m", "program", "sys.exit(3)"],
        ["program.py", "sys.exit('no data')"],
        ["program.py", "os.kill(os.getpid(), signal.SIGKILL)"],
        ["program.py", "os.abort()"],
        ["program.py", "print(__file__, __spec__, __cached__, __builtins__)"],
        ["program.py", PICKLES_AT_EXIT],
        ["-m", "program", PICKLES_AT_EXIT],
    ],
)
def test_program_sees_and_returns_what_it_would_under_python(start: Start, command: list[str]) -> None:
    usual, preloaded = start(*command), start("-m", "raftkv.preloaded", *command)
    (output, errors), (same_output, same_errors) = (each.communicate("input") for each in (usual, preloaded))
    assert (preloaded.returncode, same_errors) == (usual.returncode, errors)
    assert same_output == output.replace("false]", "true]")
    assert same_output != output


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("command", [["missing.py"], ["-m", "missing"]])
def test_missing_program_fails_as_under_python(start, command):
    usual, preloaded = start(*command), start("-m", "raftkv.preloaded", *command)
    assert (preloaded.communicate(), preloaded.returncode) == (usual.communicate(), usual.returncode)


WAITS = (
    "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7)); print('waits', flush=True); [time.sleep(0.1) for _ in range(6000)]"
)


def waiting(start: Start) -> subprocess.Popen[str]:
    worker = start("-m", "raftkv.preloaded", "program.py", WAITS)
    worker.stdin.close()
    assert [worker.stdout.readline()[-7:-1], worker.stdout.readline()] == [" true]", "waits\n"]
    return worker


@pytest.mark.usefixtures("server")
def test_signals_reach_the_worker(start: Start) -> None:
    stopped, killed = waiting(start), waiting(start)
    os.killpg(stopped.pid, signal.SIGTERM)
    assert stopped.wait() == 7
    os.killpg(killed.pid, signal.SIGKILL)
    assert killed.stdout.read() == "", "its output is closed when it has ended"


@pytest.mark.parametrize(("options", "code"), [({}, -signal.SIGKILL), ({"kills_orphans": False}, 7)])
def test_workers_end_with_the_agent_only_by_default(start, options, code):
    with closing(PreloadedServer([PRELOADED], **options)) as server:
        worker = waiting(start)
        server._process.stdin.close()
        start("-m", "raftkv.preloaded", "program.py").communicate()  # the server has read its input before this request
        worker.terminate()
        assert (worker.wait(), server._process.wait()) == (code, 0)


@pytest.mark.parametrize("options", [{}, {"kills_orphans": False}])
def test_workers_end_with_the_server(start: Start, options) -> None:
    server = PreloadedServer([PRELOADED], **options)
    worker = waiting(start)
    server.close()
    assert worker.wait() == -signal.SIGKILL
    assert worker.stdout.read() == ""


@pytest.mark.parametrize("module", ["", "nosuchmodule"])
def test_without_a_server_it_is_python(start: Start, module: str, capfd: pytest.CaptureFixture[str]) -> None:
    server = PreloadedServer([module]) if module else None
    worker = start("-m", "raftkv.preloaded", "program.py", "sys.exit(3)")
    output = worker.communicate("input")[0]
    assert (worker.returncode, output.count("input"), output[-7:-1]) == (3, 1, "false]")
    if server is not None:
        server.close()
        assert "No module named 'nosuchmodule'" in capfd.readouterr().err


@pytest.fixture
def preload(start, tmp_path, monkeypatch):
    """Runs a statement in two workers for which `beside`, with this source, is preloaded. Returns what each has printed."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)

    def preload(source, statement):
        (tmp_path / "beside.py").write_text(source)
        with closing(PreloadedServer([PRELOADED, "beside"])):
            workers = [start("-m", "raftkv.preloaded", "program.py", statement) for _ in range(2)]
            outputs = [worker.communicate("") for worker in workers]
        return [
            Printed(output.splitlines()[0].endswith("true]"), output.splitlines()[-1], errors) for output, errors in outputs
        ]

    return preload


class Printed(NamedTuple):
    preloaded: bool
    line: str
    errors: str


def test_generators_without_a_seed_differ_between_workers_and_those_with_one_do_not(preload):
    source = "import random; free, fixed = random.Random(), random.Random(1)"
    one, other = preload(source, "print(beside.free.random(), beside.random.random(), beside.fixed.random())")
    assert one.preloaded
    assert [mine == its for mine, its in zip(one.line.split(), other.line.split(), strict=True)] == [False, False, True]


def test_changes_of_the_environment_and_the_path_reach_the_workers(preload):
    source = "import os, sys; os.environ['SET_AT_IMPORT'] = 'yes'; sys.path.insert(0, '/mine')"
    assert preload(source, "print(os.environ['SET_AT_IMPORT'], sys.path[0])")[0] == (True, "yes /mine", "")


@pytest.mark.parametrize(
    ("source", "printed", "reason"),
    [
        ("import os; value = os.getenv('RANK', '0')", "5", "read the variable RANK"),
        ("import random; random.seed(1); value = random.randrange(100)", "17", "call random.seed"),
        (
            "import threading as t; w = t.Thread(target=t.Event().wait, daemon=True); w.start(); value = 1",
            "1",
            "start the thread",
        ),
        ("data = open(__file__); value = 1", "1", "beside.py open"),
    ],
)
def test_modules_with_state_that_a_fork_would_share_are_imported_by_each_worker(preload, source, printed, reason):
    for worker in preload(source, "print(beside.value)"):
        assert (worker.preloaded, worker.line) == (False, printed)
        assert reason in worker.errors


@pytest.mark.parametrize(("module", "preloaded"), [("tqdm.utils", True), ("mine", False)])
def test_copy_of_all_variables_prevents_the_fork_unless_the_module_is_known_to_use_only_its_own(
    preload, monkeypatch, module, preloaded
):
    monkeypatch.setenv("RANK", "0")  # that of the node, as under Kubeflow
    source = f"import os; exec('dict(os.environ.items())', {{'__name__': {module!r}, 'os': os}})"
    assert preload(source, "pass")[0].preloaded == preloaded


@pytest.mark.usefixtures("server")
def test_agent_can_signal_a_worker_without_its_group(start):
    proxy = waiting(start)
    worker = worker_behind(proxy.pid)
    assert (worker != proxy.pid, worker_behind(worker)) == (True, worker)
    os.kill(worker, signal.SIGTERM)
    assert proxy.wait() == 7


SPAWNS = """import multiprocessing
class Sample: pass
def make(): return Sample()
if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        print(type(pool.apply_async(make).get(10)) is Sample)
"""


def test_spawned_children_return_the_classes_of_the_script(start, tmp_path):
    (tmp_path / "spawns.py").write_text(SPAWNS)
    with closing(PreloadedServer(["multiprocessing"])):
        assert start("-m", "raftkv.preloaded", "spawns.py").communicate() == ("True\n", "")


def test_proxy_and_server_import_nothing_of_their_own_from_the_working_directory(start, tmp_path, monkeypatch):
    for name in ("resource", "signal", "json", "tempfile"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit(__file__)")
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools/shows.py").write_text("import os, sys; print(sys.path, sorted(os.environ), 'beside' in sys.modules)")
    monkeypatch.chdir(tmp_path)
    with closing(PreloadedServer(["beside"])):
        usual, preloaded = (start(*proxy, "tools/shows.py").communicate() for proxy in ((), ("-m", "raftkv.preloaded")))
    assert preloaded == (usual[0].replace("False", "True"), "")


def test_server_that_stops_forking_keeps_its_workers(start):
    with closing(PreloadedServer([PRELOADED])) as server:
        staying = waiting(start)
        server.stop_forking()
        assert start("-m", "raftkv.preloaded", "program.py").communicate("")[0].endswith("false]\n")
        os.kill(worker_behind(staying.pid), signal.SIGTERM)
        assert staying.wait() == 7


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize("file", ["program.py", "beside.py"])
@pytest.mark.parametrize(
    "source",
    [
        "log.write('loss')",
        "log.write('loss')\nclass Model:\n    def forward(self): pass\ntyping.Optional[Model]",
        "class Report:\n    def __del__(self): os.write(os.open('log', os.O_WRONLY), b'loss')\nreport = Report()",
    ],
    ids=["no cycle", "class in a preloaded cache", "finalizer that needs its globals"],
)
def test_globals_of_the_program_are_finalized_at_its_exit(start, tmp_path, file, source):
    (tmp_path / "program.py").write_text("from beside import log")
    (tmp_path / file).write_text(f"import os, typing\nlog = open('log', 'w')\n{source}")
    assert start("-m", "raftkv.preloaded", "program.py").communicate() == ("", "")
    assert (tmp_path / "log").read_text() == "loss"
