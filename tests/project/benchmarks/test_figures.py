"""Figures of several rounds: medians, spreads, and ratios within a round."""

import math

import pytest

from benchmarks.figures import Figures, Quantity, Row, Spread, advantage, spread

THROUGHPUT = Quantity("Requests per second", "1/s", more_is_better=True)
LATENCY = Quantity("Latency", "ms", more_is_better=False)


def figures() -> Figures:
    made = Figures()
    for number, (etcd, raftkv) in enumerate(((100.0, 150.0), (200.0, 100.0), (100.0, 300.0))):
        made.add(Row(THROUGHPUT, "put"), "etcd", etcd, round_number=number)
        made.add(Row(THROUGHPUT, "put"), "raftkv", raftkv, round_number=number)
        made.add(Row(LATENCY, "put"), "etcd", etcd, round_number=number)
    return made


def test_spread_is_lowest_median_and_highest() -> None:
    assert spread([3.0, 1.0, 10.0]) == Spread(1.0, 3.0, 10.0)
    assert spread([4.0, 2.0]) == Spread(2.0, 3.0, 4.0)


def test_advantage_above_one_is_better_for_every_quantity() -> None:
    assert advantage(THROUGHPUT, reference=100.0, target=200.0) == pytest.approx(2.0)
    assert advantage(LATENCY, reference=100.0, target=200.0) == pytest.approx(0.5)
    assert math.isinf(advantage(LATENCY, reference=1.0, target=0.0))


def test_ratio_agrees_with_the_medians_beside_it() -> None:
    made, row = Figures(), Row(THROUGHPUT, "put")
    for number, (etcd, raftkv) in enumerate(((100.0, 90.0), (200.0, 300.0), (400.0, 360.0))):
        made.add(row, "etcd", etcd, round_number=number)
        made.add(row, "raftkv", raftkv, round_number=number)
    assert made.advantage(row) == Spread(0.9, 1.5, 1.5)


def test_range_of_the_ratio_is_taken_within_rounds() -> None:
    assert figures().advantage(Row(THROUGHPUT, "put")) == Spread(0.5, 1.5, 3.0)


def test_round_that_one_target_did_not_finish_has_no_ratio() -> None:
    made = figures()
    made.add(Row(THROUGHPUT, "put"), "raftkv", 9000.0, round_number=7)
    assert made.advantage(Row(THROUGHPUT, "put")) == Spread(0.5, 1.5, 3.0)


def test_row_without_both_targets_has_no_ratio() -> None:
    row = Row(LATENCY, "put")
    assert figures().advantage(row) is None
    assert figures().spread(row, "raftkv") is None
    assert figures().spread(row, "etcd") == Spread(100.0, 100.0, 200.0)


def test_quantities_keep_the_order_of_their_first_sample() -> None:
    assert figures().quantities() == [THROUGHPUT, LATENCY]
    assert figures().rows(LATENCY) == [Row(LATENCY, "put")]
