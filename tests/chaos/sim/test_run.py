"""Runs of the simulator: reproducible from their seed in any process, and able to find bugs."""

import asyncio
import os
import subprocess
import sys

import pytest

from raftkv.server.replica.read_index import ReadIndexWaiters
from raftkv.server.replica.storage_writer import StorageWriter
from raftkv.server.storage.engine import Batch
from raftkv.server.watch.hub import Hub
from raftkv_chaos.sim.run import OK, VIOLATION, VOID, run_seed
from tests.campaigns import campaign

REPLAYED = campaign((28, 6), (28, 12, 6, 3))
"""Seed 6 uses simulated TCP."""
TRACES = f"""
from raftkv_chaos.sim.run import run_seed
for seed in sorted({REPLAYED}):
    print(run_seed(seed, duration_s=3.0).trace)
"""


def test_a_seed_replays_bit_for_bit_in_another_process_with_another_hash_seed_and_after_other_seeds() -> None:
    here = {seed: run_seed(seed, duration_s=3.0).trace for seed in REPLAYED}
    environment = os.environ | {"PYTHONHASHSEED": "1" if sys.flags.hash_randomization else "random"}
    other = subprocess.run([sys.executable, "-c", TRACES], env=environment, check=True, capture_output=True, text=True)
    assert other.stdout.split() == [here[seed] for seed in sorted(REPLAYED)]


def test_another_seed_is_another_run() -> None:
    assert run_seed(1, duration_s=1.0).trace != run_seed(2, duration_s=1.0).trace


def test_a_run_without_clients_is_inconclusive() -> None:
    assert run_seed(1, duration_s=1.0, clients=frozenset()).verdict == VOID


def test_a_run_without_faults_passes_and_counts_its_operations() -> None:
    result = run_seed(5, kinds=(), duration_s=3.0, keep=True)
    assert result.verdict == OK
    assert result.counts["acknowledged"] > 100
    assert result.counts["faults"] == 0
    assert sum(event.process != "cluster" for event in result.history) == result.counts["events"]
    assert result.log


def test_a_missing_fsync_is_found_by_the_check_of_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(self: StorageWriter, batch: Batch, *, sync: bool) -> None:
        self._engine.write(batch, sync=False)

    monkeypatch.setattr(StorageWriter, "_write", write)
    result = run_seed(1, duration_s=2.0)
    assert (result.verdict, result.found_by) == (VIOLATION, "messages are durable")


def test_lost_events_are_found_by_the_watch_checker(monkeypatch: pytest.MonkeyPatch) -> None:
    add, dropped = Hub.add, []

    def lose_some(self: Hub, events: list[object]) -> None:
        dropped.append(events)
        if len(dropped) % 7:
            add(self, events)  # type: ignore[arg-type] # what it was given

    monkeypatch.setattr(Hub, "add", lose_some)
    monkeypatch.setattr("raftkv_chaos.sim.checks.memory.check_memory", lambda _: None)  # it would find them first
    monkeypatch.setattr("raftkv_chaos.sim.run._Run._wait_for_programs", lambda _: asyncio.sleep(5.0))  # and so may a program
    result = run_seed(5, kinds=(), duration_s=3.0)
    assert result.verdict == VIOLATION
    assert result.found_by.startswith("watch: ")


def test_a_member_that_discards_late_responses_is_found_on_slow_links(monkeypatch):
    expire = ReadIndexWaiters.expire

    def forgetful(self, now):
        expire(self, now)
        self._overdue.clear()

    assert run_seed(53, kinds=(), duration_s=2.0).verdict != VIOLATION
    monkeypatch.setattr(ReadIndexWaiters, "expire", forgetful)
    assert run_seed(53, kinds=(), duration_s=2.0).found_by == "slow links"
