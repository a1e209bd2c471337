"""The campaign: its worker, the order of its hunts, its record, and bugs from a file."""

import asyncio
import os
import re
import subprocess
import sys
import tomllib
from dataclasses import replace
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from raftkv_chaos.mutants import command, table
from raftkv_chaos.mutants.campaign import Find, MutantOutcome, SearchBudget, campaign
from raftkv_chaos.mutants.catalogue import MUTANTS, mutant
from raftkv_chaos.mutants.finders import RIG_FINDERS, finder, kind_of
from raftkv_chaos.mutants.hunt import ROOT, HuntResult
from raftkv_chaos.mutants.mutant import Edit, load_mutants
from raftkv_chaos.mutants.planting import pass_to_children
from raftkv_chaos.mutants.table import FOUND, load_record, page, save_record
from raftkv_chaos.rigs.raft_cluster import RaftCluster
from raftkv_chaos.rigs.raft_server import Server
from tests import campaigns

RECORD = load_record()
BUG = """
[early-read]
module = "raftkv/server/replica/read_index.py"
scope = "ReadIndexWaiters.confirmed"
old = "if index <= applied:"
new = "if index:"
"""


def search(mutants, budget, recorded):
    return asyncio.run(campaign(mutants, budget, jobs=1, on_outcome=lambda _: None, recorded=recorded))


@pytest.fixture
def worker(monkeypatch):
    """Replaces the worker process by a function of the hunt. Returns the list of the hunts."""

    def install(result_of):
        async def run(_worker, hunt):
            hunts.append(hunt)
            return result_of(hunt)

        monkeypatch.setattr("raftkv_chaos.mutants.campaign._run", run)
        return hunts

    hunts = []
    return install


@pytest.fixture
def found(monkeypatch, tmp_path):
    """Gives the command a record of its own, in which seed 0 has found every bug. Returns its path."""
    found = tmp_path / "found.toml"
    monkeypatch.setattr(command, "REPORT", tmp_path / "report.md")
    monkeypatch.setattr(command, "load_record", lambda: table.load_record(found))
    monkeypatch.setattr(command, "save_record", lambda outcomes: table.save_record(outcomes, found))
    save_record([MutantOutcome(each, Find("raft", 0, "earlier")) for each in MUTANTS], found)
    return found


def test_a_rig_a_test_and_the_simulator_find_bugs_that_the_same_seeds_lack_without_them():
    tested = replace(mutant("R24"), finders=("tests:tests/server/replica/test_read_index.py",))
    outcomes = search([mutant("R3"), tested, replace(mutant("R5b"), finders=("machines",))], SearchBudget(seeds=5), {})
    assert [kind_of(outcome.find.finder) for outcome in outcomes] == ["rigs", "tests", "simulator"]
    assert outcomes[1].find.finder.endswith("test_read_index.py::test_a_read_waits_until_its_index_is_applied")


@pytest.mark.interpreted
@pytest.mark.parametrize("seed", range(campaigns.campaign(2, 100)))
@pytest.mark.parametrize("name", RIG_FINDERS)
def test_the_rigs_find_nothing_in_the_unchanged_code(name, seed):
    finder(name)(seed)
    assert type(RaftCluster([1]).servers[1]) is Server, "the rig has changed the clusters of other tests"


def test_the_recorded_seed_comes_first_then_its_finder_then_the_cheapest(worker):
    hunts = worker(lambda hunt: HuntResult(hunt.seeds, 0.0))
    search(
        [replace(mutant("R3"), finders=("sim", "raft", "api", "tests:a"))], SearchBudget(seeds=9), {"R3": Find("api", 7, "")}
    )
    expected = [("api", 7, 1), ("api", 0, 9), ("tests:a", 0, 1), ("raft", 0, 9), ("sim", 0, 9)]
    assert [(hunt.finder, hunt.first_seed, hunt.seeds) for hunt in hunts] == expected


@pytest.mark.parametrize(
    "result_of",
    [
        pytest.param(lambda _: HuntResult(1, 0.0, "failed"), id="also without the bug"),
        pytest.param(lambda hunt: HuntResult(1, 0.0, "NameError" if hunt.edits else "", outdated=True), id="outdated edit"),
        pytest.param(lambda hunt: HuntResult(1, 0.0, *(() if "::" in hunt.finder else ("timed out", "a::b"))), id="not alone"),
    ],
)
def test_a_failure_that_the_bug_has_not_caused_is_no_find(worker, result_of):
    worker(result_of)
    assert search([mutant("R3")], SearchBudget(), {})[0].find is None


def test_a_search_goes_on_after_a_seed_that_also_fails_without_the_bug(worker):
    worker(lambda hunt: HuntResult(1, 1.0, "failed" if hunt.edits or hunt.first_seed == 0 else ""))
    (outcome,) = search([replace(mutant("R3"), finders=("sim",))], SearchBudget(seeds=9), {})
    assert (outcome.false_finds[0].seed, outcome.find.seed) == (0, 1)


def test_an_interrupted_campaign_keeps_its_results_and_is_resumed(worker, found, tmp_path):
    def result_of(hunt):
        if len(hunts) == 3:
            raise OSError("interrupted")
        return HuntResult(1, 0.0, "failed" if hunt.edits else "")

    hunts = worker(result_of)
    arguments = ["--only", "R2,R3", "--jobs", "1", "--write", str(tmp_path / "page.md")]
    assert CliRunner().invoke(command.mutants, arguments).exit_code == 1
    assert "has not reached them: R3." in " ".join((tmp_path / "page.md").read_text().split())
    assert CliRunner().invoke(command.mutants, [*arguments, "--resume"]).output.startswith("[1/1] R3 ")
    assert all(outcome.verified for outcome in load_record(found).values())


def test_the_shards_together_hunt_each_bug_once_and_write_what_a_whole_campaign_does(worker, found, tmp_path):
    hunts = worker(lambda hunt: HuntResult(1, 9.0, "failed" if hunt.edits else ""))
    manual = tmp_path / "page.md"
    arguments = ["--only", "R1,R2,R3", "--jobs", "1", "--write", str(manual)]
    for shard in ("1/2", "2/2"):
        assert CliRunner().invoke(command.mutants, [*arguments, "--shard", shard]).exit_code == 0
    assert [hunt.edits for hunt in hunts if hunt.edits] == [mutant(name).edits for name in ("R1", "R3", "R2")]
    written = found.read_text(), manual.read_text()
    assert CliRunner().invoke(command.mutants, arguments).exit_code == 0
    assert (found.read_text(), manual.read_text()) == written


@pytest.mark.parametrize("shard", ["0/2", "3/2", "1/0", "2", "a/b", ""])
def test_a_shard_that_does_not_exist_is_rejected(shard):
    assert "is not K/N" in CliRunner().invoke(command.mutants, ["--shard", shard]).output


def test_a_stale_seed_is_reported_until_it_is_renewed(worker, found, tmp_path):
    def run(*arguments):
        result = CliRunner().invoke(command.mutants, ["--only", "R3", *arguments])
        return result.exit_code, "no longer find their bug: R3" in result.output

    def fail_at_seed_4(hunt):
        fails = hunt.edits and hunt.first_seed <= 4 < hunt.first_seed + hunt.seeds
        return HuntResult(5 - hunt.first_seed, 0.0, "failed") if fails else HuntResult(hunt.seeds, 0.0)

    worker(fail_at_seed_4)
    assert run("--kept") == (1, True)
    assert run("--write", str(tmp_path / "page.md")) == (0, True)
    assert load_record(found)["R3"].find.seed == 4
    assert run("--kept") == (0, False)


def test_the_record_has_a_line_for_each_bug_and_the_manual_is_made_from_it():
    assert list(tomllib.loads(FOUND.read_text())) == [each.id for each in MUTANTS]
    assert (ROOT / "docs" / "internals/mutants.md").read_text() == page(list(RECORD.values()))


def test_the_tests_that_the_record_names_exist():
    for name in {outcome.find.finder for outcome in RECORD.values() if outcome.find and "::" in outcome.find.finder}:
        path, *_, function = name.removeprefix("tests:").split("::")
        assert f"def {function}(" in (ROOT / path).read_text(), f"{name} is gone: hunt its bugs again with --only and --write"


def test_the_manual_counts_by_what_bugs_were_found_and_names_the_others():
    finds = {"D1": Find("tests:a", 0, ""), "D3": Find("sim", 0, ""), "D4": None}
    outcomes = [MutantOutcome(mutant(identifier), find) for identifier, find in finds.items()]
    text = " ".join(page([*outcomes, MutantOutcome(mutant("D6"), Find("raft", 0, ""), verified=False)]).split())
    assert "Of 4 bugs, the checks find 2: the simulator 1, the rigs 0 and the tests 1. Not found: D4. Not verified" in text


def test_a_bug_from_a_file_is_hunted_in_all_workloads():
    (bug,) = load_mutants(BUG)
    assert (bug.id, bug.finders, bug.edits[0].module) == ("early-read", ("all",), "raftkv.server.replica.read_index")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "the file has no bug"),
        (BUG.replace("[early-read]", ""), "module must be a table"),
        (BUG.replace("new =", "neu ="), "early-read must be a table with the texts module, old and new"),
        (BUG.replace("read_index", "reads"), "is not a module of the package raftkv"),
        (BUG.replace("<= applied", "< applied"), "contains 0 times"),
        (BUG.replace("if index:", "if index"), "early-read: expected ':'"),
        (BUG.replace("if index <= applied:", ""), "early-read: old has no code"),
    ],
)
def test_a_mistake_in_a_file_of_bugs_is_named(text, reason):
    with pytest.raises(ValueError, match=re.escape(reason)):
        load_mutants(text)


def test_a_bug_is_planted_into_child_processes():
    edit = Edit("raftkv.server.threshold", "", "type Threshold", "PLANTED = True\ntype Threshold")
    with patch.dict(os.environ):
        pass_to_children([edit])
        subprocess.run([sys.executable, "-c", "from raftkv.server.threshold import PLANTED"], check=True)
