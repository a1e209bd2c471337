"""Restores under programs that keep running, and that each check finds the lack of what it checks."""

import pytest

from raftkv.server.replica import job_rules_marker
from raftkv.server.state.lease import Lessor
from raftkv.server.state.mvcc import MvccStore
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.restores import run_seed
from tests.campaigns import seeds

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seeds(range(6), range(200)))
def test_restored_holds_expire_and_no_token_returns(seed):
    run_seed(seed)


def shorten(lessor, lease_id, freeze=Lessor.freeze):
    lessor.leases[lease_id].ttl_s = 1
    freeze(lessor, lease_id)


@pytest.mark.parametrize(
    ("owner", "name", "replacement", "found_by"),
    [
        (Lessor, "freeze", lambda *_: None, "no progress"),
        (Lessor, "freeze", shorten, "early end"),
        (MvccStore, "renumber", lambda *_: None, "old token"),
        (job_rules_marker, "REVISIONS_PER_S", 0, "repeated token"),
    ],
)
def test_the_checks_find_an_incomplete_restore(monkeypatch, owner, name, replacement, found_by):
    monkeypatch.setattr(owner, name, replacement)
    for seed in range(20):
        try:
            run_seed(seed)
        except ViolationError as error:
            if error.found_by == found_by:
                return
    pytest.fail(f"no seed has found {found_by}")
