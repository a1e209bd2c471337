"""A plain worker's imports show whether a forked one would run the same program, and a forked one warns if it does not."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from raftkv.preloaded import ADDRESS
from raftkv.preloaded.server import PreloadedServer
from raftkv.preloaded.trial import SETTLED_S, Trial
from raftkv.training.observer import sitecustomize as observer

FILES = {
    "site/library.py": "import colorsys, os, space.part\nos.getenv('LIBRARY_HOME')\nos.environ.setdefault('KMP_OWN', '1')\n"
    "try: import optional\nexcept ImportError: pass",
    "site/hub.py": "import library, styles, os; os.getenv('HUB_HOME'); os.getenv('HUB_TOKEN')",
    "site/styles.py": "from random import getrandbits; getrandbits(24)",
    "site/space/part.py": "",
    "data/optional/rows.csv": "",
    "patched/library.py": "",
    "dependency/colorsys/__init__.py": "",
    "extra/optional.py": "",
    "portion/space/part.py": "",
    "tools/settings.py": "import os\ndef load(): os.environ.update(dict([('HUB' + '_HOME', 'mine')]))",
    **dict.fromkeys(
        ["tools/encodings.py", "tools/time.py", "tools/colorsys/data.txt", "tools/__main__.py", "tools/json.py"], ""
    ),
}
DIFFERENT = {
    "sys.path.insert(0, 'patched'); import library": "patched/library.py",
    "sys.path.insert(0, 'dependency'); import hub": "dependency/colorsys",
    "sys.path.append('extra'); import hub": "extra/optional.py",
    "sys.path.insert(0, 'portion'); import hub": "portion/space/part.py",
    "import json": "tools/json.py",
    "import settings; settings.load(); import hub": "HUB_HOME",
    "import library; os.environ['HUB_HOME'] = 'x'; importlib.import_module('hub')": "HUB_HOME",
    "importlib.util.find_spec('hub'); os.environ['LIBRARY_HOME'] = 'x'; from hub import library": "LIBRARY_HOME",
    "del os.environ['HUB_TOKEN']; import hub": "HUB_TOKEN",
    "os.putenv('OMP_NUM_THREADS', '77'); import hub": "OMP_NUM_THREADS",
    "os.environ['TORCH_ALLOW_TF32_CUBLAS_OVERRIDE'] = '1'; import hub": "TORCH_ALLOW_TF32_CUBLAS_OVERRIDE",
    "os.environ['ONEDNN_MAX_CPU_ISA'] = 'AVX2'; import hub": "ONEDNN_MAX_CPU_ISA",
    "os.environ['DNNL_MAX_CPU_ISA'] = 'AVX2'; import hub": "DNNL_MAX_CPU_ISA",
    "sys.path.append('data'); import hub": "without __init__.py for the module optional",
    "import random; random.seed(42); import hub": "styles draws",
    "from random import seed, random; seed('text'); random(); import library, styles": "styles draws",
}
SAME = [
    "import random, styles; random.seed(42); import hub",
    "import random; random.random(); random.Random(42); import hub",
    "import random; random.seed(42); import library; random.seed(); import hub",
    "import library; os.environ.update(TORCH_HOME='x', TORCH_NCCL_BLOCKING_WAIT='1'); import hub",
    "os.environ.update(MASTER_PORT='1', WANDB_PROJECT='mine', HUB_TOKEN='a secret'); import hub",
    "import library; os.environ['LIBRARY_HOME'] = 'x'; import hub",
    "import hub; os.environ.update(OMP_NUM_THREADS='77', LIBRARY_HOME='x'); sys.path.insert(0, 'patched'); import library, struct",
    "sys.path.append('patched'); sys.path.insert(0, 'site'); import encodings, time, hub",
    "os.environ['HUB_HOME'] = 'x'; hasattr(sys.modules.get('hub'), 'x'); del os.environ['HUB_HOME']; import hub",
]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.chdir(tmp_path_factory.mktemp("project"))
        patch.setenv("PYTHONPATH", str(Path("site").absolute()), prepend=os.pathsep)
        patch.setenv("HUB_TOKEN", "a secret")
        for name, text in FILES.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)
        server = stack.enter_context(closing(PreloadedServer(["library", "hub"], checked=True)))
        forked("pass")  # waits for the imports
        yield server


def script(source):
    Path("tools/train.py").write_text(f"import importlib.util, os, sys\n{source}")
    return "tools/train.py"


def forked(source):
    """Returns its errors."""
    command = [sys.executable, "-m", "raftkv.preloaded", script(f"assert 'hub' in sys.modules\n{source}")]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def plain(trial, source):
    environment = os.environ | observer.additions(dict(os.environ), "") | {observer.IMPORT_LOGS: str(trial.folder)}
    return subprocess.Popen(
        [sys.executable, "-u", script(source)], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )


def tried(server, source):
    trial = Trial(server.folder)
    with plain(trial, source) as worker:
        assert worker.wait() == 0
    trial.read(server.record(), 0.0)
    return trial


@pytest.mark.parametrize(("source", "cause"), DIFFERENT.items())
def test_difference_shows_in_a_plain_worker_and_a_forked_one_warns_once(server, source, cause):
    assert cause in tried(server, source).difference()
    (warning,) = forked(source).splitlines()
    assert cause in warning
    assert cause in server.take_difference()


@pytest.mark.parametrize("source", SAME)
def test_change_that_the_imports_would_not_see_is_no_difference(server, source):
    trial = tried(server, source)
    assert (trial.difference(), trial.missing(server.record()), forked(source)) == ("", [], "")


@pytest.mark.parametrize("variable", ["READ_MODE", "OMP_MODE"])
@pytest.mark.parametrize(
    ("preloaded", "other"),
    [
        ("reader, setter", "setter, reader"),
        ("setter, reader", "reader, setter"),
        ("reader, both", "both"),
        ("setter, reader, late", "late"),
    ],
)
def test_variable_that_a_preloaded_module_sets_counts_if_the_order_differs(tmp_path, monkeypatch, variable, preloaded, other):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv(ADDRESS, "")  # restores that of the module's server afterwards
    Path("tools").mkdir()
    Path("reader.py").write_text("import os; os.getenv('READ_MODE')")
    Path("setter.py").write_text(f"import os; os.environ['{variable}'] = '1'")
    Path("both.py").write_text("import setter, reader")
    Path("late.py").write_text("import reader, setter")
    Path("careful.py").write_text("import setter, os; os.getenv('READ_MODE')")
    with closing(PreloadedServer([*preloaded.split(", "), "careful"], checked=True)) as server:
        subprocess.run([sys.executable, "-m", "raftkv.preloaded", script("pass")], check=True)  # waits for the imports
        assert tried(server, f"import {preloaded}").difference() == ""
        assert tried(server, "import careful").difference() == ""
        assert f"setter sets {variable}" in tried(server, f"import {other}").difference()


@contextmanager
def preloaded_library(source):
    """In the current directory."""
    Path("tools").mkdir()
    Path("site").mkdir()
    Path("site/library.py").write_text(source)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path("site").absolute()), prepend=os.pathsep)
        patch.setenv(ADDRESS, "")
        with closing(PreloadedServer(["library"], checked=True)) as server:
            subprocess.run([sys.executable, "-m", "raftkv.preloaded", script("import library")], check=True)
            yield server


@pytest.mark.parametrize(
    "probe", ["import importlib.util; importlib.util.find_spec('rows')", "try: import rows\nexcept ImportError: pass"]
)
def test_data_directory_that_only_the_preloader_takes_for_a_package_is_a_difference(tmp_path, monkeypatch, probe):
    monkeypatch.chdir(tmp_path)
    Path("rows").mkdir()
    with preloaded_library(probe) as server:
        assert "no file for the module rows" in tried(server, "import library").difference()
        assert tried(server, "sys.path.append('.'); import library").difference() == ""


def test_exempt_variable_counts_if_an_import_reads_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with preloaded_library("import os; os.getenv('TORCH_HOME')") as server:
        assert "TORCH_HOME" in tried(server, "os.environ['TORCH_HOME'] = 'x'; import library").difference()


@pytest.mark.torch
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("generator", "seed"), [("numpy.random", "seed"), ("torch", "manual_seed")])
def test_draw_after_the_seed_of_a_library_is_a_difference(tmp_path, monkeypatch, generator, seed):
    monkeypatch.chdir(tmp_path)
    with preloaded_library(f"import {generator}; {generator}.rand(1)") as server:
        assert not server.take_difference()
        assert f"seeds {generator}" in tried(server, f"import {generator}; {generator}.{seed}(1); import library").difference()
        assert tried(server, f"import {generator}, library; {generator}.{seed}(1)").difference() == ""


def test_module_that_the_program_puts_into_sys_modules_is_a_difference(server):
    assert "module colorsys" in tried(server, "import settings; sys.modules['colorsys'] = settings; import hub").difference()


def test_worker_that_has_ended_before_an_import_leaves_the_trial_open(server):
    trial = tried(server, "import library")
    trial.read(server.record(), SETTLED_S)
    assert trial.missing(server.record()) == ["hub"]


def test_module_that_a_running_worker_does_not_import_is_awaited_only_for_a_time(server):
    trial = Trial(server.folder)
    with plain(trial, "import library; print(); sys.stdin.read()") as worker:
        worker.stdout.readline()
        for now, missing in ((0, ["hub"]), (SETTLED_S - 1, ["hub"]), (SETTLED_S, [])):
            trial.read(server.record(), now)
            assert trial.missing(server.record()) == missing


def test_no_file_has_the_value_of_a_variable(server):
    tried(server, "import hub")
    written = b"".join(each.read_bytes() for each in server.folder.rglob("*") if each.is_file())
    assert b"HUB_TOKEN" in written
    assert b"a secret" not in written
