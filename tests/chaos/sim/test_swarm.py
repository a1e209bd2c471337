"""The workload `swarm`, and the checks that need no history: of transfers, stalled watches and the meaning of requests."""

from collections import Counter

import pytest

from raftkv.server.raft.follower import Follower
from raftkv.server.state.mvcc import ranges
from raftkv.server.watch.hub import Hub
from raftkv_chaos.sim.knobs import API, SWARM, WORKLOADS, draw_setup, workload_in_turn
from raftkv_chaos.sim.run import OK, run_seed
from raftkv_chaos.sim.swarm import STORE_KINDS, TRAINING_KINDS, BiasedRandom


def clients_of(seed):
    setup = draw_setup(seed, workload=SWARM)
    kinds, traffic = (TRAINING_KINDS, setup.training_traffic) if setup.training_traffic else (STORE_KINDS, setup.traffic)
    return frozenset(name for kind in kinds for name in kind.counts if getattr(traffic, name))


def test_all_workloads_take_turns():
    assert {workload_in_turn(seed) for seed in range(800_000, 800_000 + 4 * len(WORKLOADS))} == set(WORKLOADS)


def test_each_kind_of_client_has_seeds_of_its_own():
    assert {clients_of(seed) for seed in range(150)} >= {frozenset(kind.counts) for kind in STORE_KINDS + TRAINING_KINDS}


def test_a_rare_option_is_the_most_frequent_one_in_some_runs_and_an_impossible_one_in_none():
    runs = [Counter(BiasedRandom(0, bias).choices("abc", (100, 1, 0), k=50)) for bias in range(20)]
    assert {run.most_common(1)[0][0] for run in runs} == {"a", "b"}
    assert not any(run["c"] for run in runs)


def test_a_seed_of_the_swarm_passes_and_is_repeated_exactly():
    first, second = (run_seed(3, workload=SWARM, nodes=3, duration_s=8.0) for _ in range(2))
    assert (first.verdict, first.trace) == (OK, second.trace)


@pytest.mark.interpreted
def test_a_transfer_of_leadership_that_never_succeeds_is_found(monkeypatch):
    monkeypatch.setattr(Follower, "_on_timeout_now", lambda *_: None)
    assert run_seed(1, nodes=2, kinds=(), duration_s=1.0, clients=frozenset()).found_by == "transfer"


@pytest.mark.interpreted
def test_a_watch_that_stalls_for_good_is_a_violation(monkeypatch):
    monkeypatch.setattr(Hub, "drained", lambda *_: None)
    seeds = [seed for seed in range(200) if clients_of(seed) == {"watchers", "key_clients"}]
    results = (run_seed(seed, workload=SWARM, nodes=1, kinds=(), clients=frozenset({1, 2, 3, 4})) for seed in seeds)
    assert any(result.found_by == "watch: stalled" for result in results)


@pytest.mark.interpreted
def test_a_wrong_result_that_all_members_share_is_found_by_the_model(monkeypatch):
    monkeypatch.setattr(ranges, "_filter", lambda _: None)
    assert any(run_seed(seed, workload=API, nodes=1, kinds=(), duration_s=5.0).found_by == "model" for seed in range(9))
