"""Schedules of faults: drawn from a seed, saved, loaded and shortened."""

import random

import pytest

from raftkv_chaos.faults import CLIENTS, LEADER, Crash, Partition, from_json
from raftkv_chaos.schedule import KINDS, Schedule, draw_schedule, partition_links


def test_a_seed_always_draws_the_same_schedule() -> None:
    drawn = [draw_schedule(random.Random(7), nodes=5, duration_s=60) for _ in range(2)]
    assert drawn[0] == drawn[1]
    assert drawn[0].faults


def test_a_schedule_can_be_saved_and_loaded() -> None:
    for seed in range(50):
        schedule = draw_schedule(random.Random(seed), nodes=3, duration_s=60)
        assert Schedule.from_json(schedule.to_json()) == schedule


def test_only_requested_kinds_of_faults_are_drawn() -> None:
    for seed in range(20):
        schedule = draw_schedule(random.Random(seed), nodes=3, duration_s=60, kinds=("crash", "clog"))
        assert {fault.kind for fault in schedule.faults} <= {"crash", "clog"}


def test_every_kind_of_fault_is_drawn_for_some_seed() -> None:
    drawn = {fault.kind for seed in range(40) for fault in draw_schedule(random.Random(seed), nodes=3, duration_s=60).faults}
    assert drawn == set(KINDS) - {"point", "damage", "stall"}  # these are drawn as crashes, pauses and disk faults


def test_a_fault_can_be_left_out() -> None:
    schedule = Schedule((Crash(at_s=1, node=1), Crash(at_s=2, node=2)), 5)
    assert schedule.without(frozenset({0})).faults == (Crash(at_s=2, node=2),)


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"kind": "disk", "node": 1, "damage": "Slow"}, "Choose from slow"),
        ({"kind": "crash", "node": 1, "point": "beforeSave"}, "unknown point"),
        ({"kind": "crash", "node": "1"}, "node cannot be '1'"),
        ({"kind": "crash", "node": 1, "power": "false"}, "power cannot"),
        ({"kind": "logs", "for_s": float("nan")}, "for_s cannot"),
        ({"kind": "partition", "links": [1, 2]}, "links cannot"),
        ({"kind": "partition", "links": [[1, 2, 3]]}, "links cannot"),
    ],
)
def test_a_mistyped_fault_is_rejected_instead_of_having_no_effect(fields, cause):
    with pytest.raises(ValueError, match=cause):
        from_json({"at_s": 1, **fields})


def test_unknown_faults_are_rejected() -> None:
    with pytest.raises(ValueError, match="unknown fault"):
        from_json({"kind": "earthquake", "at_s": 1})
    with pytest.raises(ValueError, match="colour"):
        from_json({"kind": "pause", "at_s": 1, "node": 2, "colour": "red"})


def test_in_a_ring_each_node_reaches_another_majority() -> None:
    cut = set(partition_links("ring", [1, 2, 3, 4, 5], random.Random(1)))
    for node in range(1, 6):
        seen = [other for other in range(1, 6) if other != node and (node, other) not in cut]
        assert len(seen) == 2


def test_a_fault_can_isolate_the_current_leader() -> None:
    links = {link for seed in range(20) for link in partition_links("isolate", [1, 2, 3], random.Random(seed))}
    assert (LEADER, 1) in links


def test_a_fault_has_a_description() -> None:
    fault = Partition(at_s=1, for_s=2, links=((1, 2),), shape="halves")
    assert fault.describe() == "   1.00 s  partition for 2.00 s  links=((1, 2),) shape=halves"


def test_partitions_can_separate_clients_from_nodes() -> None:
    generator = [draw_schedule(random.Random(seed), nodes=5, duration_s=60, kinds=("partition",)) for seed in range(20)]
    partitions = [fault for drawn in generator for fault in drawn.faults if isinstance(fault, Partition)]
    cut = [[link for link in fault.links if CLIENTS in link] for fault in partitions]
    assert any(cut)
    assert not all(cut)
    for links in cut:
        assert len({max(link) for link in links}) < 5, "clients reach at least one node"
    directions = {frozenset(link.index(CLIENTS) for link in links) for links in cut if links}
    assert directions == {frozenset({0}), frozenset({1}), frozenset({0, 1})}
