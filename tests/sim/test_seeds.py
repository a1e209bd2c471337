"""Seeds that every change has to pass: short ones, and complete ones that once failed."""

import asyncio
from contextlib import suppress

import pytest

from raftkv_chaos.faults import MemberChange
from raftkv_chaos.schedule import NODE_KINDS, Schedule
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine import node
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from tests.campaigns import FULL, campaign

SHORT_S = 5.0
FIXED = campaign(5, 50)
WHOLE_SEED = pytest.mark.skipif(not FULL, reason="takes seconds, and draws another run than when it failed: make test-all")
A_TEST = 5
"""Number of seeds in one test. Small, so that pytest's workers share them evenly."""

ONCE_FAILED = (
    94,  # a snapshot from a former leader blocked that of the next leader for 30 s
    122,  # the log was compacted faster than snapshots arrived, so a new member received snapshots for ever
    170,  # a bug of the simulator: it chose a quorum while a membership change was in progress
    246,  # a bug of the simulator: it lost a disk while a healthy member was being removed
    336,  # like 122, in a cluster of six
    1669,  # a bug of the simulator: reading a clock advances it, and leases expired early
)
"""These seeds draw only from the kinds of faults that existed when they failed."""
ONCE_FAILED_WITH_MACHINES = (
    106,  # a bug of the simulator: it demanded that a node applies entries faster than its slow disk allows
    147,  # a bug of the simulator: it took a retry that a learner rejected as proof that the first attempt had no effect
    485,  # a later leader's snapshot canceled one that nobody awaited any more: an unhandled error
    77887,  # a node that had stood still ended a lease whose client had moved to another node
)


@pytest.mark.parametrize("first", range(0, FIXED, A_TEST))
def test_fixed_seeds_pass(first: int) -> None:
    results = [run_seed(seed, duration_s=SHORT_S) for seed in range(first, first + A_TEST)]
    assert [str(result) for result in results if result.verdict == VIOLATION] == []
    assert sum(result.verdict == "ok" for result in results) > A_TEST // 2


@WHOLE_SEED
@pytest.mark.parametrize("seed", ONCE_FAILED)
def test_a_seed_that_once_failed_passes(seed: int) -> None:
    result = run_seed(seed, kinds=NODE_KINDS)
    assert result.verdict != VIOLATION, str(result)


@WHOLE_SEED
@pytest.mark.parametrize("seed", ONCE_FAILED_WITH_MACHINES)
def test_a_seed_with_machine_faults_that_once_failed_passes(seed: int) -> None:
    result = run_seed(seed)
    assert result.verdict != VIOLATION, str(result)


def test_a_cluster_of_one_node_grows_and_shrinks() -> None:
    drawn = next(seed for seed in range(100) if draw_setup(seed).nodes == 1)
    result = run_seed(drawn, duration_s=10.0)
    assert result.verdict == OK, str(result)
    assert result.injected["member add"] > 1
    assert result.injected["member remove"] > 1


def test_a_new_member_catches_up_although_the_log_is_compacted_faster_than_snapshots_arrive() -> None:
    """The bug that seeds 122 and 336 found, reduced to what is needed. It occurs if the leader compacts the log before a snapshot has arrived."""
    joining = Schedule((MemberChange(at_s=3.0, action="add-learner"),), 6.0)
    result = run_seed(7713, nodes=3, schedule=joining)
    assert result.verdict == OK, str(result)
    assert result.injected["member add"]


@WHOLE_SEED
def test_no_volume_is_lost_while_a_stopped_member_has_never_caught_up() -> None:
    result = run_seed(660176, workload="training")
    assert result.verdict != VIOLATION, str(result)


def test_a_check_that_reads_a_damaged_entry_before_its_node_raises_no_alarm() -> None:
    result = run_seed(680094, workload="api")
    assert result.verdict == OK, str(result)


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
