"""`make test-all` has every case, and resumes."""

import os
import re
import shlex
import subprocess
import sys

import pytest

from tests.stages import ROOT, WHOLE_SUITES, Runner, Stage, main

MAKEFILE = "%:\n\t@echo $@ >> build/ran; test ! -e build/$@.sh || sh build/$@.sh\nMakefile: ;\n"
STAGES = [Stage("a", "a"), *Stage("b", "b{shard}").sharded(2), Stage("c", "c")]
ENVIRONMENTS = ("TEST_GPUS", "BROWSER", "KUBERNETES", "SOFTWARE", "INSTALLED", "CLIENT_INSTALLED", "TORCHFT_PYTHON")


@pytest.fixture
def run(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / ".gitignore").write_text("build\n")
    (tmp_path / "build").mkdir()
    commit = "git init -q && git add . && git -c user.name=t -c user.email=t -c commit.gpgsign=false commit -qm t"
    subprocess.run(["sh", "-c", commit], cwd=tmp_path, check=True)

    def run(*arguments):
        (tmp_path / "build/ran").write_text("")
        return main(arguments, STAGES, tmp_path), " ".join((tmp_path / "build/ran").read_text().split())

    return run


@pytest.mark.slow
def test_only_stages_that_have_not_passed_on_this_source_run_again(run, tmp_path, capsys):
    (tmp_path / "build/a.sh").write_text("echo the cause; false")
    assert run() == (1, "a b1/2 b2/2 c")
    (tmp_path / "build/a.sh").unlink()
    assert run() == (0, "a")
    assert re.search(r"\| a +\| \w{8} \| passed \|.*\| 1 ", capsys.readouterr().out)
    assert "the cause" in (tmp_path / "build/test-all/a.failure-1.log").read_text()
    assert run("--again", "b-2") == (0, "b2/2")
    (tmp_path / "new.py").touch()
    assert run("--table") == (0, "")
    assert run("b") == (0, "b1/2 b2/2")
    assert run() == (0, "a c")


@pytest.mark.exhaustive
def test_interrupted_run_resumes_at_its_stage(run, tmp_path):
    (tmp_path / "build/c.sh").write_text(f"rm build/c.sh; kill -INT {os.getpid()}; exec sleep 100")
    assert run() == (130, "a b1/2 b2/2 c")
    assert Runner(tmp_path).result(STAGES[-1]).outcome == "unfinished"
    assert run() == (0, "c")


def collected(arguments, environment):
    everywhere = {f"RAFTKV_{name}": "simulated" for name in ENVIRONMENTS}
    command = [sys.executable, "-m", "pytest", *arguments, "-n0", "--collect-only", "--verbosity=-1", "--no-skips"]
    done = subprocess.run(command, cwd=ROOT, env=environment | everywhere, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return {line for line in done.stdout.splitlines() if line.startswith("tests/") and "::" in line}


@pytest.mark.exhaustive
@pytest.mark.frameworks
@pytest.mark.timeout(1200)
def test_every_collected_case_belongs_to_a_stage():
    """Takes the arguments of pytest from make. Only this environment can import all modules."""
    missing = collected([], os.environ | {"RAFTKV_CAMPAIGNS": "full"})
    assert len(missing) > 10_000
    for stage in WHOLE_SUITES:
        recipe = subprocess.check_output([*stage.command(), "--dry-run"], cwd=ROOT, env=stage.environment(), text=True)
        (arguments,) = re.findall(r"\bpytest (.*--suite.*)", recipe)
        missing -= collected(shlex.split(arguments), stage.environment())
    assert sorted(missing) == []
