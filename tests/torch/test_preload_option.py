"""`--rdzv-conf preload` alone: the commands that the agent changes, the reasons for the others, and the hint at the option."""

import sys
from pathlib import Path

import pytest

from tests.torch.launches import FORKED

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

SHOWS = """import os, sys
with open(os.environ["LAUNCHER"] + ".ran", "a") as notes:
    print("wave" in sys.modules, *sys.argv[1:], sep=",", file=notes)
"""
REASON = "raftkv: --rdzv-conf preload: the agent starts the workers as new processes, because (.*)"
HINT = "raftkv: the imports of a restarted worker took more than 10 s.*'(preload=.*)'"
SLOW_IMPORT = """import sys
timer = next((each for each in sys.meta_path if type(each).__name__ == "_ImportTimer"), None)
if timer is not None:
    timer._called_at -= {seconds}  # in place of a sleep
import {then}
"""
FAILS_TWICE = """
import os, sys
assert "RAFTKV_IMPORT_TIMES" not in os.environ
sys.exit(os.environ["TORCHELASTIC_RESTART_COUNT"] != "2")
"""


@pytest.fixture
def on(on):
    (on.folder / "shows.py").write_text(SHOWS)
    return on


@pytest.mark.sampled(3)
@pytest.mark.parametrize("program", ["shows.py", "-m shows", "-m raftkv.preloaded shows.py", "-m raftkv.preloaded -m shows"])
def test_script_or_module_is_preloaded_with_or_without_the_proxy_in_its_command(on, program):
    on.run(program=f"{program} -u 1", ours="preload=wave")
    assert on.outcome() == "True,-u,1 exit 0"
    assert not on.launchers[0].said(REASON)


def test_python_exec_may_be_another_name_of_the_agents_python(on):
    on.run(program="shows.py", ours="preload=wave", PYTHON_EXEC=str(Path(sys.executable).with_name("python3")))
    assert on.outcome() == "True exit 0"


def test_python_of_another_environment_runs_the_workers_although_it_is_the_same_file(on):
    (other := on.folder / "python").symlink_to(sys.executable)
    on.run(program="shows.py", ours="preload=wave", PYTHON_EXEC=str(other))
    assert on.outcome() == "False exit 0"
    assert on.launchers[0].said(REASON)[0].startswith(f"PYTHON_EXEC is {other}")


@pytest.mark.parametrize(
    ("program", "ran", "reason"),
    [
        ("--no-python ./train", "0/1", "they run the program ./train"),
        (f"--no-python {sys.executable} -O shows.py", "False", "their Python has the flag -O"),
        pytest.param("--run-path shows.py", "False", "they run a function", marks=pytest.mark.exhaustive),
    ],
    ids=["program", "flag", "function"],
)
def test_other_workers_start_as_without_the_option_and_the_agent_has_the_reason(on, program, ran, reason):
    on.run(program=program, ours="preload=wave")
    assert on.outcome() == f"{ran} exit 0"
    (said,) = on.launchers[0].said(REASON)
    assert said.startswith(reason)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("program", "preloaded"), [("sets.py", False), ("-m raftkv.preloaded sets.py", True)])
def test_script_that_sets_a_variable_of_the_imports_is_preloaded_only_with_the_proxy_in_its_command(on, program, preloaded):
    (on.folder / "sets.py").write_text(f"import os; os.environ['OMP_NUM_THREADS'] = '77'\n{SHOWS}")
    on.run(program=program, ours="preload=wave")
    assert on.outcome() == f"{preloaded} exit 0"


def test_workers_start_as_new_processes_if_the_working_directory_hides_a_module_that_starts_the_proxy(on):
    (on.folder / "tools").mkdir()
    (on.folder / "tools/shows.py").write_text(SHOWS)
    (on.folder / "keyword.py").touch()
    on.run(program="tools/shows.py", ours="preload=wave", python=("-P", *FORKED))
    assert on.outcome() == "False exit 0"
    assert "keyword.py" in on.launchers[0].said(REASON)[0]


def test_wrapper_that_runs_the_proxy_itself_is_preloaded(on):
    on.run(work=f"exec {sys.executable} -m raftkv.preloaded shows.py", ours="preload=wave")
    assert on.outcome() == "0/1 True exit 0"


def test_option_does_not_make_a_command_another_run(on):
    on.run(program="shows.py")
    on.run(program="shows.py", ours="preload=wave")
    assert on.outcome() == "False exit 0; exit 0"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("imports", "option", "hints"),
    [
        ("slow, quick, mine", "", ["preload=slow;inner"]),
        ("slow, trains", "", []),
        ("slow, lightning", "preload=wave", ["preload=wave;slow;inner"]),
        ("slow, inner", "preload=missing;slow", []),
    ],
    ids=["libraries", "own module", "further modules", "failed preloading"],
)
def test_agent_names_the_slow_libraries_of_a_restart_once(on, imports, option, hints):
    (libraries := on.folder / "site-packages").mkdir()
    for name, seconds, then in (
        ("slow", 6, "colorsys"),
        ("quick", 0, "sched"),
        ("inner", 6, "netrc"),
        ("lightning", 6, "inner"),
    ):
        (libraries / f"{name}.py").write_text(SLOW_IMPORT.format(seconds=seconds, then=then))
    (on.folder / "mine.py").write_text("import inner")
    (on.folder / "trains.py").write_text(SLOW_IMPORT.format(seconds=3600, then="netrc"))
    (on.folder / "fails.py").write_text(f"import sys\nsys.path.insert(0, 'site-packages')\nimport {imports}{FAILS_TWICE}")
    on.run("a", "--max-restarts=2", program="fails.py", ours=option)
    assert on.outcome() == "exit 0"
    assert on.launchers[0].said(HINT) == hints
