"""`--rdzv-conf preload` alone: the commands that the agent changes, the reasons for the others, and the hint at the option."""

import sys
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.torch.agents import wait_until
from tests.torch.launches import FORKED

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

SHOWS = """import os, sys
with open(os.environ["LAUNCHER"] + ".ran", "a") as notes:
    print("wave" in sys.modules, *sys.argv[1:], sep=",", file=notes)
"""
RESTARTS = """import os, sys
forked = "library" in sys.modules
restarts = int(os.environ["TORCHELASTIC_RESTART_COUNT"])
assert "RAFTKV_IMPORT_LOGS" not in os.environ
{before}
import library
with open(os.environ["LAUNCHER"] + ".ran", "a") as notes:
    print(restarts, "forked" if forked else "plain", library.value, *sys.argv[1:], sep=",", file=notes)
{after}
sys.exit(restarts < int(os.environ["TORCHELASTIC_MAX_RESTARTS"]))
"""
SETS = "os.environ['VALUE'] = 'mine'"
WARNING = "raftkv: WARNING: this preloaded worker .*"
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


def write_program(on, before="", after=""):
    (on.folder / "library.py").write_text("import os; value = os.getenv('VALUE', 'usual')")
    (on.folder / "restarts.py").write_text(RESTARTS.format(before=before, after=after))


def rounds(on, before="", after="", *, restarts=1, program="restarts.py", ours="preload=library", **variables):
    """Returns for each round how its worker has started, and the value that it has found in the library."""
    write_program(on, before, after)
    launcher = on.start("a", f"--max-restarts={restarts}", program=program, ours=ours, **variables)
    assert launcher.wait() == 0, launcher.log.read_text()
    return " ".join(each.partition(",")[2] for each in launcher.ran())


@pytest.mark.sampled(6)
@pytest.mark.parametrize(("proxy", "first"), [("", "plain"), ("-m raftkv.preloaded", "forked")])
@pytest.mark.parametrize("program", ["restarts.py", "-m restarts"])
def test_script_or_module_is_preloaded_with_or_without_the_proxy_in_its_command(on, program, proxy, first):
    assert rounds(on, program=f"{proxy} {program} -u 1") == f"{first},usual,-u,1 forked,usual,-u,1"
    assert not on.launchers[0].said(f"{REASON}|{WARNING}")


def test_python_exec_may_be_another_name_of_the_agents_python(on):
    assert rounds(on, PYTHON_EXEC=str(Path(sys.executable).with_name("python3"))) == "plain,usual forked,usual"


def test_imports_are_observed_without_the_diagnosis(on):
    assert rounds(on, ours="preload=library,diagnosis=off") == "plain,usual forked,usual"


def test_patched_copy_of_a_library_runs_in_each_round(on):
    (on.folder / "third_party").mkdir()
    (on.folder / "third_party/library.py").write_text("value = 'patched'")
    assert rounds(on, "sys.path.insert(0, 'third_party')") == "plain,patched plain,patched"
    (reason,) = on.launchers[0].said(REASON)
    assert "third_party/library.py" in reason


def test_round_that_ends_before_the_imports_proves_nothing(on):
    assert rounds(on, f"if not restarts: sys.exit(1)\n{SETS}") == "plain,mine"
    assert on.launchers[0].said("no worker has imported library yet")


def test_forked_worker_that_differs_warns_and_the_next_one_is_plain(on):
    assert rounds(on, f"if restarts: {SETS}", restarts=2) == "plain,usual forked,usual plain,mine"
    assert len(on.launchers[0].said(WARNING)) == 1


def test_command_with_the_proxy_stays_preloaded_and_warns(on):
    assert rounds(on, SETS, program="-m raftkv.preloaded restarts.py") == "forked,usual forked,usual"
    assert len(on.launchers[0].said(WARNING)) == 2


def test_edited_script_is_observed_again(on):
    (on.folder / "edited.py").write_text(RESTARTS.format(before=SETS, after=""))
    assert rounds(on, after="os.rename('edited.py', 'restarts.py')") == "plain,usual plain,mine"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("proxy", "first"), [("", "plain"), ("-m raftkv.preloaded", "forked")])
def test_module_whose_file_has_changed_is_loaded_anew(on, proxy, first):
    (on.folder / "edited.py").write_text("value = 'new'")
    ran = rounds(on, after="if restarts == 1: os.rename('edited.py', 'library.py')", restarts=3, program=f"{proxy} restarts.py")
    assert ran == f"{first},usual forked,usual {first},new forked,new"


@pytest.mark.parametrize(("module", "second"), [("libary", "forked"), ("broken", "plain")])
def test_module_that_cannot_be_imported_costs_one_line(on, module, second):
    (on.folder / "broken.py").write_text("import libary")
    assert rounds(on, ours=f"preload={module};library") == f"plain,usual {second},usual"
    assert len(on.launchers[0].said(".*libary.*")) == 1
    assert not on.launchers[0].said("Traceback")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("before", "ran"), [("", "forked,usual"), (SETS, "plain,mine")])
def test_spare_takes_the_finding_of_the_job_which_ends_with_the_last_node(on, before, ran):
    write_program(on, before, "if os.environ['WORK']: import signal; signal.pause()")
    first = on.start("a", work="waits", program="restarts.py", ours="preload=library").until_ran()
    spare = on.start("b", program="restarts.py", ours="preload=library")
    with BlockingClient(on.endpoint, timeout=20) as client:
        keys = f"/raftkv/store/{on.id}/preload/"
        wait_until(lambda: client.range(keys, prefix=True).count == 2, spare)
        first.process.terminate()
        assert (spare.wait(), spare.ran()) == (0, [f"0,{ran}"])
        first.wait()
        assert client.range(keys, prefix=True).count == 0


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
    assert on.outcome() == "False exit 0; exit 1"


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
