"""The workloads `load` and `api`: their seeds pass and replay, their checks can fail, and `--coverage` reports what they miss."""

import re
from random import Random

import pytest
from click.testing import CliRunner

from raftkv.pb import rpc
from raftkv.server.raft.follower import Follower
from raftkv.server.replica.corruption import CorruptionChecker
from raftkv.server.replica.leader.primary_lessor import PrimaryLessor
from raftkv.server.reply import Reply
from raftkv_chaos.sim.checks import reference
from raftkv_chaos.sim.clients.api import FOCUSES
from raftkv_chaos.sim.command import sim
from raftkv_chaos.sim.coverage import obstacle
from raftkv_chaos.sim.knobs import API, LOAD
from raftkv_chaos.sim.run import OK, VIOLATION, run_seed
from tests.campaigns import campaign


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("workload", "seed"), [(LOAD, 1), (API, 5)])
def test_a_seed_passes_and_replays_whether_it_is_observed_or_not(workload, seed):
    first, second = (run_seed(seed, workload=workload, duration_s=campaign(3.0, 20.0), overlaps=each) for each in (False, True))
    assert first.verdict == OK, str(first)
    assert first.trace == second.trace
    assert second.overlaps


def test_a_leader_that_stops_renewing_is_found(monkeypatch):
    renew = PrimaryLessor._renew

    def renew_at_first(self, data, source):
        return Reply() if 3.0 < self._loop.time() < 6.0 else renew(self, data, source)

    monkeypatch.setattr(PrimaryLessor, "_renew", renew_at_first)
    assert run_seed(4, workload=LOAD, nodes=1, kinds=()).found_by == "live holder"


def test_a_late_response_is_found(monkeypatch):
    monkeypatch.setattr("raftkv_chaos.sim.clients.load.POLITE_S", -10.0)
    assert run_seed(4, workload=LOAD, nodes=1, kinds=()).found_by == "polite client"


def test_a_response_that_differs_from_the_reference_is_found(monkeypatch):
    def miscount(cluster, exchanges):
        next(one for each in exchanges for one in each.responses if isinstance(one, rpc.RangeResponse)).count += 1
        return reference.judge_api(cluster, exchanges)

    monkeypatch.setattr("raftkv_chaos.sim.run.judge_api", miscount)
    assert run_seed(4, workload=API, nodes=1, kinds=(), duration_s=3.0).found_by == "reference"


def test_random_requests_form_worlds_of_jobs():
    """A new field of a join once made the cluster reject all of them, and no check noticed."""
    seed = next(seed for seed in range(100) if Random(seed).choice(FOCUSES) == "Rendezvous")
    events = run_seed(seed, workload=API, nodes=1, kinds=(), duration_s=5.0, keep=True).history
    assert any(event.f.endswith("/Announce") and event.value == "OK" for event in events)


def test_a_member_that_diverges_unnoticed_is_found(monkeypatch):
    async def no_member(self):
        return set()

    monkeypatch.setattr(CorruptionChecker, "_members_with_other_revisions", no_member)
    monkeypatch.setattr("raftkv.server.replica.corruption._minority", lambda values: set())
    monkeypatch.setattr(CorruptionChecker, "_raise_alarm", lambda self, member: no_member(self))
    assert run_seed(5, workload=API, nodes=3, kinds=(), duration_s=1.0).found_by == "divergence"


def test_a_follower_that_appends_a_malformed_entry_is_found(monkeypatch):
    monkeypatch.setattr(Follower, "_is_well_formed", lambda self, append: True)
    assert run_seed(5, workload=API, nodes=3, kinds=(), duration_s=20.0).verdict == VIOLATION


@pytest.mark.exhaustive  # parses the whole server, which takes seconds
@pytest.mark.skipif(bool(obstacle()), reason=f"--coverage: {obstacle()}")
def test_coverage_names_what_a_single_node_never_does():
    result = CliRunner().invoke(sim, "--seeds 5 --nodes 1 --nemesis none --time 1 --coverage --traces")
    assert result.exit_code == 0, result.output
    assert f"trace 5 {run_seed(5, nodes=1, kinds=(), duration_s=1.0).trace}" in result.output
    assert "never: hashing + sending a snapshot" in result.output
    assert "raft/follower.py: " in result.output
    assert 10 < float(re.search(r"raft/ .* ([\d.]+) %", result.output)[1]) < 60
