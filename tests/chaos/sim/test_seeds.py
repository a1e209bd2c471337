"""Seeds that every change has to pass."""

import asyncio
from contextlib import suppress

import pytest

from raftkv_chaos.faults import MemberChange
from raftkv_chaos.schedule import Schedule
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine import node
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from tests.campaigns import campaign

SHORT_S = 5.0
FIXED = campaign(5, 50)
A_TEST = 5
"""Number of seeds in one test. Small, so that pytest's workers share them evenly."""


@pytest.mark.parametrize("first", range(0, FIXED, A_TEST))
def test_fixed_seeds_pass(first: int) -> None:
    results = [run_seed(seed, duration_s=SHORT_S) for seed in range(first, first + A_TEST)]
    assert [str(result) for result in results if result.verdict == VIOLATION] == []
    assert sum(result.verdict == "ok" for result in results) > A_TEST // 2


def test_a_cluster_of_one_node_grows_and_shrinks() -> None:
    drawn = next(seed for seed in range(100) if draw_setup(seed).nodes == 1)
    result = run_seed(drawn, duration_s=10.0)
    assert result.verdict == OK, str(result)
    assert result.injected["member add"] > 1
    assert result.injected["member remove"] > 1


def test_a_new_member_catches_up_although_the_log_is_compacted_faster_than_snapshots_arrive() -> None:
    """A leader that compacts its log before a snapshot has arrived would send snapshots for ever."""
    joining = Schedule((MemberChange(at_s=3.0, action="add-learner"),), 6.0)
    result = run_seed(7713, nodes=3, schedule=joining)
    assert result.verdict == OK, str(result)
    assert result.injected["member add"]


@pytest.mark.exhaustive
def test_no_volume_is_lost_while_a_stopped_member_has_never_caught_up() -> None:
    result = run_seed(660176, workload="training")
    assert result.verdict != VIOLATION, str(result)


def test_a_member_may_learn_of_its_removal_while_the_only_other_one_restarts() -> None:
    result = run_seed(9302843, workload="swarm")
    assert result.verdict == OK, str(result)


@pytest.mark.exhaustive
def test_groups_meet_once_a_removed_node_without_peers_is_stopped() -> None:
    result = run_seed(9401582, workload="swarm")
    assert result.verdict == OK, str(result)


@pytest.mark.exhaustive
def test_a_paused_survivor_may_read_the_checkpoint_of_a_later_world():
    result = run_seed(2636520302, workload="swarm")
    assert result.verdict == OK, str(result)


def test_a_script_may_lose_its_watch_to_the_compaction_of_another():
    result = run_seed(10700588, workload="client")
    assert result.verdict == OK, str(result)


def test_no_script_waits_for_a_command_that_an_older_member_lacks() -> None:
    result = run_seed(5, workload="swarm")
    assert result.verdict == OK, str(result)


@pytest.mark.exhaustive
def test_a_task_that_never_ends_fails_its_seed_instead_of_blocking_the_campaign(monkeypatch: pytest.MonkeyPatch) -> None:
    publish = node.publish

    async def publish_and_ignore_cancellations(*args, **options):
        with suppress(asyncio.CancelledError):
            await publish(*args, **options)
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    monkeypatch.setattr(node, "publish", publish_and_ignore_cancellations)
    result = run_seed(1, nodes=3, kinds=(), duration_s=1.0)
    assert (result.verdict, result.text) == (VIOLATION, "a cancelled task never ends")
