from typing import Any

import pytest

from raftkv.server.ui.findings import findings
from raftkv.server.ui.rates import RecentRates, quantile

WELL = {"writes_per_s": 5.0, "reads_per_s": 1.0, "sync_p50_ms": 1.0, "sync_p99_ms": 4.0, "lag_p99_ms": 3.0}


def member(name: str, **more: Any) -> dict[str, Any]:
    now = {**WELL, **more.pop("now", {})}
    values = {"committed": 100, "applied": 100, "in_use": 10, "quota": 100, "clocks": {"b": 0.001}}
    known = {
        "id": name,
        "name": name,
        "learner": False,
        "votes": True,
        "started": True,
        "responds": True,
        "error": "",
        "now": now,
    }
    return {**known, **values, **more}


def snapshot(*members: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"leader": "a", "alarms": [], "members": list(members), **more}


def found_in(*members: dict[str, Any], **more: Any) -> list[tuple[str, str, str]]:
    return [(found["severity"], found["subject"], found["check"]) for found in findings(snapshot(*members, **more))]


def test_a_healthy_cluster_has_no_findings() -> None:
    assert found_in(member("a"), member("b"), member("c")) == []
    assert found_in(member("a")) == []


def test_a_silent_voter_is_reported_with_the_remaining_quorum() -> None:
    dead = member("c", responds=False, error="cannot be reached")
    assert found_in(member("a"), member("b"), dead) == [
        ("bad", "c", "unreachable"),
        ("warn", "cluster", "quorum-margin"),
    ]


def test_a_lost_quorum_is_the_first_finding() -> None:
    dead = [member(name, responds=False) for name in "bc"]
    found = found_in(member("a"), *dead, leader="")
    assert found[:2] == [
        ("bad", "cluster", "quorum-lost"),
        ("bad", "cluster", "no-leader"),
    ]


def test_a_member_that_has_not_started_does_not_end_the_quorum() -> None:
    added = member("b", votes=False, started=False, responds=False)
    assert found_in(member("a"), added) == [("warn", "b", "not-started")]


def test_a_learner_does_not_count_for_the_quorum() -> None:
    learner = member("d", learner=True, votes=False, responds=False, error="does not respond")
    assert found_in(member("a"), member("b"), member("c"), learner) == [("bad", "d", "unreachable")]


@pytest.mark.parametrize(
    ("changed", "check"),
    [
        ({"applied": 20, "committed": 6000}, "lagging"),
        ({"in_use": 85}, "near-quota"),
        ({"disk_free": 80}, "disk-space"),
        ({"now": {"sync_p99_ms": 250.0}}, "slow-disk"),
        ({"now": {"lag_p99_ms": 400.0}}, "busy-loop"),
        ({"p99_s": {"sync": 0.032}, "now": {"writes_per_s": 0.0}}, "slow-disk"),
        ({"p99_s": {"commit": None}}, "slow-commit"),
        ({"p99_s": {"round_trip": 0.2048}}, "slow-network"),
        ({"leader_changes": 9, "uptime_s": 60.0}, "leader-changes"),
        ({"files": 900, "max_files": 1024}, "descriptors"),
        ({"certificates": {"peer": 10 * 86400.0}}, "certificate"),
        ({"revocation_lists": {"client": 3600.0}}, "revocation-list"),
        ({"clocks": {"b": -2.0}}, "clock-skew"),
        ({"started": False, "responds": False}, "not-started"),
        ({"learner": True, "votes": False}, "learner"),
    ],
)
def test_each_problem_of_a_member_has_its_rule(changed: dict[str, Any], check: str) -> None:
    others = [member("b"), member("c"), member("d"), member("e")]
    assert ("warn", "a", check) in found_in(member("a", **changed), *others)


def test_recent_latency_counts_only_if_it_was_measured() -> None:
    assert found_in(member("a", now={"writes_per_s": 0.0, "sync_p99_ms": 500.0})) == []
    assert found_in(member("a", now={"writes_per_s": None, "lag_p99_ms": 500.0})) == []


def test_alarms_are_reported_by_name() -> None:
    found = found_in(member("a"), alarms=[{"member": "a", "alarm": "NOSPACE"}])
    assert found == [("bad", "a", "alarm")]


# --- rates --------------------------------------------------------------------------------------------------------------


def overview(applied: int, uptime_s: float, counts: list[int]) -> dict[str, Any]:
    return {"applied": applied, "uptime_s": uptime_s, "sync": {"bounds": [0.001, 0.002], "counts": counts}}


def test_rates_cover_only_the_last_seconds() -> None:
    recent = RecentRates()
    recent.add(0.0, overview(1000, 50.0, [100, 0, 0]))
    assert recent.per_second("applied") is None
    recent.add(2.0, overview(1030, 52.0, [100, 10, 0]))
    assert recent.per_second("applied") == 15.0
    assert recent.quantile_ms("sync", 0.5) == 1.5
    for second in range(3, 30):
        recent.add(second, overview(1030, 50.0 + second, [100, 10, 0]))
    assert recent.per_second("applied") == 0.0
    assert recent.quantile_ms("sync", 0.5) == pytest.approx(0.55)  # no recent writes: of all values since the start


def test_a_restarted_member_has_new_rates() -> None:
    recent = RecentRates()
    recent.add(0.0, overview(1000, 50.0, [100, 0, 0]))
    recent.add(1.0, overview(3, 0.5, [1, 0, 0]))
    assert recent.per_second("applied") is None


def test_an_overview_without_counters_has_no_rates() -> None:
    recent = RecentRates()
    recent.add(0.0, {})
    recent.add(1.0, {"applied": "many", "sync": None})
    assert recent.per_second("applied") == 0.0
    assert recent.quantile_ms("sync", 0.99) is None


def test_quantiles_are_interpolated_except_in_the_last_bucket() -> None:
    assert quantile([1.0, 2.0], [0, 0, 0], 0.5) is None
    assert quantile([1.0, 2.0], [10, 10, 0], 0.75) == 1.5
    assert quantile([1.0, 2.0], [0, 0, 4], 0.5) == 2.0
