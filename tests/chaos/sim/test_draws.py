"""The checks of the programs with recipes and with random calls can fail, and `--coverage` leaves out only what its rule names."""

import asyncio

import pytest

from raftkv.client import Client
from raftkv.errors import ArgumentError, ConfigError
from raftkv.recipes.barrier import Barrier
from raftkv.recipes.counter import Counter
from raftkv.recipes.party import Party
from raftkv.recipes.seats import Seats
from raftkv.recipes.signal import Signal
from raftkv_chaos.sim import coverage
from raftkv_chaos.sim.knobs import API, STORE, draw_setup
from raftkv_chaos.sim.run import run_seed


def found_by_the_last_two_clients(workload):
    setups = {seed: draw_setup(seed, workload=workload, nodes=1, kinds=()) for seed in range(30)}
    seed, setup = next((seed, each) for seed, each in setups.items() if each.traffic.sharers and each.traffic.think_s < 0.1)
    return run_seed(seed, workload=workload, nodes=1, kinds=(), clients=frozenset({setup.clients - 1, setup.clients})).found_by


@pytest.mark.parametrize(
    ("recipe", "name", "bug", "found_by"),
    [
        (Counter, "add", lambda _: asyncio.sleep(0, 1), "counter"),
        (Barrier, "wait", lambda _: asyncio.sleep(0), "barrier"),
        (Seats, "_apply", lambda *_: False, "program hangs"),
    ],
)
def test_a_broken_recipe_is_found(monkeypatch, recipe, name, bug, found_by):
    monkeypatch.setattr(recipe, name, bug)
    assert found_by_the_last_two_clients(STORE) == found_by


def test_a_call_that_raises_no_error_of_the_client_is_found(monkeypatch):
    monkeypatch.setattr(Party, "__repr__", lambda party: party.misspelled)
    assert found_by_the_last_two_clients(API) == "client"


def test_coverage_leaves_out_the_lines_about_forks_and_no_others(tmp_path):
    path = tmp_path / "recipe.py"
    path.write_text("def after_fork():\n    pass\ndef use():\n    if inherited:\n        pass\n    if lost:\n        pass\n")
    assert coverage.left_out(path) == {1, 2, 4}


async def test_a_call_for_several_endpoints_is_rejected_with_the_correct_form():
    async with Client("localhost:1") as client:
        with pytest.raises(ConfigError, match="write one HOST:PORT"):
            await client.status(["localhost:1", "localhost:2"])


def test_a_callback_that_is_no_function_is_rejected_before_the_loss():
    with pytest.raises(ArgumentError, match="callback must be a function"):
        Signal().add_callback(None)
