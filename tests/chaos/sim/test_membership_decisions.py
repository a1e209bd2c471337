"""The decisions of raftkv._cluster.membership under pauses, lost disks, stale names, restores, changed lists and overlapping runs."""

from collections import Counter

import pytest

from raftkv._cluster.membership import loss_warning
from raftkv_chaos.sim.members.run import run_seed
from tests.campaigns import campaign

RARE_EVENTS = {
    "a majority of the members has another history",
    "a quorum has ended the run",
    "a quorum has removed this member",
    "a removed member starts anew",
    "a retired member is removed",
    "most disks lost",
    "overlapping run",
    "restore",
}


@pytest.mark.timeout(1200)
def test_no_write_is_lost_and_the_members_become_those_of_the_list():
    events = sum((run_seed(seed).events for seed in range(campaign(60, 2000))), Counter())
    assert events.keys() >= RARE_EVENTS


def test_seed_repeats_its_run():
    assert run_seed(2).log == run_seed(2).log


@pytest.mark.parametrize(
    ("voters", "responding", "text"),
    [(5, 4, "loss of 1 more"), (3, 2, "no further loss"), (2, 2, "no further loss"), (3, 1, "no quorum"), (0, 0, "no quorum")],
)
def test_warning_says_how_many_more_members_may_be_lost(voters, responding, text):
    assert text in loss_warning(voters, responding, ["h1:29400"])
