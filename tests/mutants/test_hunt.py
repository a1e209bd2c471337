"""Checks that finders find mutants again at the recorded seeds, and find nothing in unchanged code."""

import asyncio
from pathlib import Path

import pytest

from raftkv_chaos.mutants.campaign import Find, MutantOutcome, SearchBudget, campaign, replay
from raftkv_chaos.mutants.catalogue import MUTANTS, mutant
from raftkv_chaos.mutants.table import load_finds, page, report, save_finds

FINDS = load_finds()
SAMPLE = (
    "K3",
    "R3",
    "R5",
    "D4b",
    "K4",
    "K18b",
    "W1",
    "W14",
    "D1",
    "L3",
    "L18",
    "M4",
    "Q5",
    "R5b",
    "R12",
    "R19b",
    "R26",
    "R31",
    "P2",
)
"""At least one find for each finder but `failing`, chosen because it takes about a second at most. `raftkv-chaos mutants --kept` replays all."""


def replay_find(identifier: str | None, find: Find) -> Find | None:
    return asyncio.run(replay(mutant(identifier) if identifier else None, find, SearchBudget()))


@pytest.mark.parametrize("identifier", SAMPLE)
def test_finder_finds_the_mutant_again_at_its_seed(identifier: str) -> None:
    assert replay_find(identifier, FINDS[identifier]) is not None


@pytest.mark.parametrize("find", [FINDS[identifier] for identifier in SAMPLE[::3]], ids=str)
def test_finder_finds_nothing_without_the_mutant(find: Find) -> None:
    assert replay_find(None, find) is None


def test_a_mutant_that_does_not_match_the_source_is_no_find(monkeypatch: pytest.MonkeyPatch) -> None:
    result = {"seeds": 1, "seconds": 0.0, "found": {"seed": 0, "broken": True, "where": "log", "what": "NameError"}}

    async def worker(*_: object) -> dict[str, object]:
        return result

    monkeypatch.setattr("raftkv_chaos.mutants.campaign._run_worker", worker)
    outcome = asyncio.run(campaign([mutant("D4")], SearchBudget(seeds=1), jobs=1, on_outcome=lambda _: None))[0]
    assert outcome.find is None
    assert outcome.broken == "log NameError"


def test_kept_replays_only_recorded_finds() -> None:
    chosen = [mutant("D4"), mutant("D1")]
    outcomes = asyncio.run(campaign(chosen, SearchBudget(), jobs=2, on_outcome=lambda _: None, kept={"D4": FINDS["D4"]}))
    assert [(outcome.find, outcome.seeds) for outcome in outcomes] == [(FINDS["D4"], 1), (None, 0)]


def test_recorded_finds_belong_to_existing_mutants() -> None:
    assert FINDS.keys() <= {mutant.id for mutant in MUTANTS}


def test_campaign_reports_each_mutant_and_writes_its_finds(tmp_path: Path) -> None:
    on_outcome: list[MutantOutcome] = []
    chosen = [mutant("D4"), mutant("D1")]
    outcomes = asyncio.run(campaign(chosen, SearchBudget(seeds=20), jobs=2, on_outcome=on_outcome.append))
    assert [outcome.mutant for outcome in outcomes] == chosen
    assert {outcome.mutant.id for outcome in on_outcome} == {"D1", "D4"}
    assert all(outcome.find is not None for outcome in outcomes)
    assert report(save_finds(outcomes[:1], tmp_path / "found.toml")).count("| D1 |") == 0
    assert report(save_finds(outcomes[1:], tmp_path / "found.toml")) == report(sorted(outcomes, key=lambda one: one.mutant.id))
    assert load_finds(tmp_path / "found.toml") == {outcome.mutant.id: outcome.find for outcome in outcomes}


def test_the_manual_counts_the_finds_and_names_the_bugs_that_were_not_found() -> None:
    outcomes = [MutantOutcome(mutant("D1"), FINDS["D1"], 1, 0.0), MutantOutcome(mutant("D4"), None, 9, 0.0)]
    assert "Of 2 bugs, the checks find 1: disk 1. Not found: D4." in page(outcomes)
