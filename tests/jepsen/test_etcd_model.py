"""The model of the whole store, checked against histories of the real store with lost and falsified responses."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest

from raftkv._runtime.clock import ManualClock
from raftkv_jepsen.checkers import check_etcd, check_reads
from raftkv_jepsen.history import Operation, freeze
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.replay import CommittedRequest, Replay
from raftkv_jepsen.settle import settle
from raftkv_jepsen.store import EMPTY, LeaseRevoke, Range, Store, apply, parse_request, writes
from raftkv_jepsen.verdict import Validity

KEYS = "abcd"


def random_request(rng: Random, number: int) -> tuple[str, dict[str, Any]]:
    key = rng.choice(KEYS)
    inner: list[Any] = ["txn", {"compare": [], "success": [["put", {"key": "n", "value": str(number)}]]}]
    txn: dict[str, Any] = {
        "compare": [[key, rng.choice(["version", "mod"]), rng.choice("=<>"), rng.randrange(3)]],
        "success": [["put", {"key": key, "value": str(number)}], ["range", {"key": key}], inner],
        "failure": [["delete", {"key": key}]],
    }
    requests: list[tuple[str, dict[str, Any]]] = [
        ("range", {"key": key}),
        ("range", {"key": "a", "range_end": "z"}),
        ("range", {"key": "b", "range_end": "\0", "limit": 1}),
        ("put", {"key": key, "value": str(number)}),
        ("put", {"key": key, "value": str(number)}),
        ("put", {"key": key, "value": str(number), "lease": rng.randrange(1, 4)}),
        ("delete", {"key": key}),
        ("lease_grant", {"id": rng.randrange(1, 4), "ttl": 5}),
        ("lease_revoke", {"id": rng.randrange(1, 4)}),
        ("compact", {"revision": rng.randrange(1, 5 + number // 4)}),
        ("txn", txn),
    ]
    return rng.choice(requests)


def run_of(count: int, clients: int, seed: int, lost: float) -> tuple[list[Operation], list[CommittedRequest]]:
    """Returns a history of the store in the form of the model, and its log. Some leases expire."""
    rng = Random(seed)
    store: Store = EMPTY
    log: list[CommittedRequest] = []
    history: list[Operation] = []
    running: dict[int, list[Any]] = {}
    number = place = 0
    while number < count or running:
        place += 1
        client = rng.randrange(clients)
        if client not in running:
            if number < count:
                number += 1
                running[client] = [*random_request(rng, number), place, None]
            continue
        f, value, call, outcome = running[client]
        if outcome is None:
            request = parse_request(f, value)
            is_lost = rng.random() < lost
            if not is_lost or rng.random() < 0.5:
                store, response = apply(store, request)
                running[client][3] = freeze(response)
                if writes(request):
                    log.append(CommittedRequest(request))
            if is_lost:
                history.append(Operation(client + 100 * number, f, freeze(value), None, call, None))
                del running[client]
            elif rng.random() < 0.05 and store.leases:
                expiring = min(store.leases)
                store, _ = apply(store, LeaseRevoke(expiring))
                log.append(CommittedRequest(LeaseRevoke(expiring), expired=True))
        else:
            history.append(Operation(client, f, freeze(value), outcome, call, place, None, float(call), float(place)))
            del running[client]
    return sorted(history, key=lambda each: each.call), log


def budget() -> Budget:
    return Budget(max_steps=500_000, clock=ManualClock())


@pytest.mark.parametrize("seed", range(5))
def test_history_of_the_store_is_linearizable_with_and_without_its_log(seed: int) -> None:
    history, log = run_of(150, 6, seed, 0.05)
    with_log = check_etcd(history, budget(), Replay(log))
    assert with_log.validity is Validity.OK
    assert with_log.counts["settled as applied"] + with_log.counts["settled as not applied"] > 0
    assert check_etcd(history, budget(), None).validity is Validity.OK


def falsify(operation: Operation, name: str, value: Any) -> Operation:
    told = dict(operation.outcome)
    told[name] = value
    return replace(operation, outcome=freeze(told))


@pytest.mark.parametrize("seed", range(3))
def test_every_falsified_response_is_found(seed: int) -> None:
    history, log = run_of(120, 5, seed, 0.03)
    replay = Replay(log)
    spoiled = 0
    for place, operation in enumerate(history):
        told = dict(operation.outcome or ())
        if operation.end is None or place % 5:
            continue
        for name, value in told.items():
            if name == "revision":
                worse: Any = value + 1_000
            elif name in {"count", "deleted"}:
                worse = value + 1
            elif name == "succeeded":
                worse = not value
            else:
                continue
            bad = [*history[:place], falsify(operation, name, worse), *history[place + 1 :]]
            assert check_etcd(bad, budget(), replay).validity is Validity.VIOLATION, (operation, name)
            spoiled += 1
    assert spoiled > 20


@pytest.mark.parametrize(("revision", "count"), [(0, 1), (1, 0), (2, 1)])
def test_a_read_at_the_previous_revision_does_not_see_its_own_transaction(revision: int, count: int) -> None:
    body = {"compare": [], "success": [["put", {"key": "a", "value": "1"}], ["range", {"key": "a", "revision": revision}]]}
    _, response = apply(EMPTY, parse_request("txn", body))
    assert response["responses"][1]["count"] == count


def test_outcome_of_a_failed_write_is_taken_from_the_log() -> None:
    put = Operation(1, "put", freeze({"key": "a", "value": "1"}), None, 0, None)
    lost = Operation(2, "put", freeze({"key": "a", "value": "2"}), None, 1, None)
    twice = [Operation(n, "delete", freeze({"key": "a"}), None, n, None) for n in (3, 4)]
    seen = Operation(5, "put", freeze({"key": "b"}), freeze({"revision": 3}), 5, 6)
    log = [
        CommittedRequest(parse_request("put", {"key": "a", "value": "1"})),
        CommittedRequest(parse_request("put", {"key": "b"})),
    ]
    settled = settle([put, lost, *twice, seen], Replay(log))
    assert (settled.applied, settled.dropped, settled.left_open) == (1, 1, 2)
    assert [(o.process, o.end) for o in settled.operations] == [(1, 6), (3, None), (4, None), (5, 6)]


def test_acknowledged_write_that_is_lost_is_a_violation() -> None:
    put = Operation(1, "put", freeze({"key": "a", "value": "1"}), freeze({"revision": 2}), 0, 1)
    get = Operation(1, "range", freeze({"key": "a"}), freeze({"revision": 1, "kvs": [], "count": 0}), 2, 3)
    verdict = check_etcd([put, get], budget(), None)
    assert verdict.validity is Validity.VIOLATION
    assert verdict.impossible == get


def read(spec: dict[str, Any], response: dict[str, Any], span: tuple[int, int]) -> Operation:
    return Operation(7, "range", freeze(spec), freeze(response), *span, None, float(span[0]), float(span[1]))


def acknowledged() -> tuple[list[Operation], Replay]:
    puts = [
        Operation(
            1,
            "put",
            freeze({"key": "a", "value": str(n)}),
            freeze({"revision": 2 + n}),
            10 * n,
            10 * n + 1,
            None,
            10.0 * n,
            10.0 * n + 1,
        )
        for n in range(4)
    ]
    return puts, Replay([CommittedRequest(parse_request("put", {"key": "a", "value": str(n)})) for n in range(4)])


ROWS = {2: ["a", "0", 2, 2, 1, 0], 3: ["a", "1", 2, 3, 2, 0], 4: ["a", "2", 2, 4, 3, 0], 5: ["a", "3", 2, 5, 4, 0]}


@pytest.mark.parametrize(
    ("spec", "revision", "row", "span", "finding"),
    [
        ({}, 5, 5, (50, 51), None),
        ({}, 4, 4, (50, 51), "stale read"),
        ({}, 4, 4, (29, 51), None),
        ({"serializable": True}, 3, 3, (50, 51), None),
        ({"serializable": True}, 4, 3, (50, 51), "wrong read"),
        ({"serializable": True}, 6, 5, (50, 51), "future read"),
        ({"max_staleness_s": 25.0}, 4, 4, (50, 51), None),
        ({"max_staleness_s": 15.0}, 4, 4, (50, 51), "stale read"),
        ({"revision": 3}, 5, 3, (50, 51), None),
        ({"revision": 3}, 5, 4, (50, 51), "wrong read"),
    ],
)
def test_wrong_and_stale_reads_are_found(
    spec: dict[str, Any], revision: int, row: int, span: tuple[int, int], finding: str | None
) -> None:
    puts, replay = acknowledged()
    response = {"revision": revision, "kvs": [ROWS[row]], "count": 1}
    verdict = check_reads([*puts, read({"key": "a"} | spec, response, span)], replay)
    assert [each.name for each in verdict.findings] == ([finding] if finding else [])


def test_serializable_reads_are_not_checked_for_linearizability() -> None:
    puts, _ = acknowledged()
    old = read({"key": "a", "serializable": True}, {"revision": 3, "kvs": [ROWS[3]]}, (50, 51))
    assert check_etcd([*puts, old], budget(), None).validity is Validity.OK
    assert isinstance(parse_request("range", {"key": "a"}), Range)
