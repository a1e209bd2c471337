"""Compares histories with the log: lost writes, early responses and unacknowledged operations."""

from typing import Any

from raftkv_chaos.sim.checks.settling import Commits, SettledHistory, settle
from raftkv_chaos.sim.checks.translation import LoggedRequest
from raftkv_jepsen.history import Event, Operation, freeze
from raftkv_jepsen.replay import CommittedRequest, Replay
from raftkv_jepsen.store import parse_request

PUT: dict[str, Any] = {"key": "a", "value": "1"}


def settled(operations: list[Operation], *steps: tuple[float, LoggedRequest]) -> SettledHistory:
    """Resolves a history, whose events are one second apart, with the log."""
    entries = [CommittedRequest(parse_request(f, fields), expired=f == "lease_expire") for _, (f, fields) in steps]
    events = [Event("invoke", 1, "put", time=float(second)) for second in range(20)]
    commits = Commits([step for _, step in steps], [time for time, _ in steps], Replay(entries), events)
    return settle(operations, commits)


def put(call: int, end: int | None) -> Operation:
    return Operation(1, "put", freeze(PUT), freeze({"revision": 2}) if end is not None else None, call, end)


def test_an_acknowledged_write_takes_effect_at_its_commit() -> None:
    found = settled([put(1, 8)], (4.5, ("put", PUT)))
    assert found.violations == []
    (operation,) = found.operations
    assert operation.end == operation.call + 1


def test_an_acknowledged_write_that_is_not_in_the_log_is_lost() -> None:
    assert [violation.found_by for violation in settled([put(1, 8)]).violations] == ["lost write"]


def test_a_write_that_is_committed_after_its_response_is_reported() -> None:
    assert [each.found_by for each in settled([put(1, 3)], (4.5, ("put", PUT))).violations] == ["early response"]


def test_an_unacknowledged_write_may_or_may_not_take_effect() -> None:
    (operation,) = settled([put(1, None)], (9.5, ("put", PUT))).operations
    assert operation.end is not None
    assert dict(operation.outcome)["revision"] == 2
    assert settled([put(1, None)]).operations == []


def test_a_change_without_a_client_call_is_attributed_to_the_cluster() -> None:
    grant = ("lease_grant", {"id": 7, "ttl": 2})
    found = settled([], (1.5, grant), (2.5, ("lease_expire", {"id": 7})))
    assert [(each.process, each.f) for each in found.operations] == [("cluster", "lease_grant"), ("cluster", "lease_revoke")]


def test_an_expired_lease_is_not_taken_for_a_revocation() -> None:
    grant = ("lease_grant", {"id": 7, "ttl": 2})
    revoke = Operation(1, "lease_revoke", freeze({"id": 7}), freeze({"error": "lease not found"}), 5, 6)
    found = settled([revoke], (1.5, grant), (2.5, ("lease_expire", {"id": 7})))
    assert len(found.operations) == 3
