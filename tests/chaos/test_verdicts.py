"""The verdicts of a live run on small histories: correct ones pass, and each violation is found."""

from pathlib import Path
from typing import Any

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.pb import kv
from raftkv_chaos.live import charts
from raftkv_chaos.live.change_recorder import Changes
from raftkv_chaos.live.committed_log import CommittedLog
from raftkv_chaos.live.compactions import judge_past_reads, locate_compactions
from raftkv_chaos.live.figures import FaultSpan, measure
from raftkv_chaos.live.recorder import STORE, HistoryRecorder
from raftkv_chaos.live.responses import stale_responses
from raftkv_chaos.live.verdicts import Evidence, judge, read
from raftkv_jepsen.checkers import check_etcd
from raftkv_jepsen.history import Event, History, Operation, freeze, pair
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.replay import Replay, read_log
from raftkv_jepsen.settle_observed import unmatched_writes
from raftkv_jepsen.verdict import Validity
from tests.chaos.histories import history, put


def delete(key: str, revision: int) -> kv.Event:
    return kv.Event(type=kv.Event.DELETE, kv=kv.KeyValue(key=key.encode(), mod_revision=revision))


CHANGES: Changes = {2: [put("a", "1", 2)], 3: [put("a", "2", 3, create=2, version=2, lease=7)], 4: [delete("a", 4)]}


def row(value: str, create: int, mod: int, version: int) -> list[Any]:
    return ["a", value, create, mod, version, 7 if value == "2" else 0]


WRITE_1 = ("invoke", "p", "put", {"key": "a", "value": "1"}), ("ok", "p", "put", {"revision": 2})
WRITE_2 = ("invoke", "q", "put", {"key": "a", "value": "2", "lease": 7}), ("info", "q", "put", None)


def judged(found: History) -> Validity:
    return check_etcd(list(found.operations), Budget(), CommittedLog(CHANGES, 4).replay).validity


def test_unacknowledged_write_and_deletion_by_no_client_are_resolved_from_the_log() -> None:
    stale = {"kvs": [row("2", 2, 3, 2)], "count": 1, "revision": 3}
    seen = ("invoke", "p", "range", {"key": "a"}), ("ok", "p", "range", stale)
    gone = ("invoke", "p", "range", {"key": "a"}), ("ok", "p", "range", {"kvs": [], "count": 0, "revision": 4})
    assert judged(history(*WRITE_1, *WRITE_2, *seen, *gone)) is Validity.OK


def test_the_log_file_settles_a_transaction_without_a_response(tmp_path):
    swap = {"compare": [["a", "value", "=", "1"]], "success": [["put", {"key": "a", "value": "2", "lease": 7}]]}
    seen = {"kvs": [row("2", 2, 3, 2)], "count": 1, "revision": 3}
    later = ("invoke", "p", "range", {"key": "a"}), ("ok", "p", "range", seen)
    found = history(*WRITE_1, ("invoke", "q", "txn", swap), ("info", "q", "txn", None), *later)
    CommittedLog(CHANGES, 4).write(tmp_path / "log.jsonl")
    assert check_etcd(list(found.operations), Budget(), Replay(read_log(tmp_path / "log.jsonl"))).validity is Validity.OK


def test_stale_read_is_found() -> None:
    new = ("invoke", "p", "range", {"key": "a"}), ("ok", "p", "range", {"kvs": [row("2", 2, 3, 2)], "count": 1, "revision": 3})
    old = ("invoke", "p", "range", {"key": "a"}), ("ok", "p", "range", {"kvs": [row("1", 2, 2, 1)], "count": 1, "revision": 2})
    broken = history(*WRITE_1, *WRITE_2, *new, *old)
    assert judged(broken) is Validity.VIOLATION
    assert [finding.name for finding in stale_responses(broken.operations)] == ["stale"]
    assert stale_responses(history(*WRITE_1, *old, *WRITE_2, *new).operations) == []


def test_acknowledged_write_that_is_missing_from_the_log_is_found() -> None:
    lost = ("invoke", "p", "put", {"key": "b", "value": "9"}), ("ok", "p", "put", {"revision": 3})
    found = history(*WRITE_1, *lost).operations
    assert [finding.name for finding in unmatched_writes(found, CommittedLog(CHANGES, 2).replay)] == ["lost write"]


@pytest.mark.parametrize(
    "change",
    [put("a", "1", 3, create=2, version=2), put("a", "2", 3, create=2, version=2), delete("a", 3)],
    ids=["applied twice", "reported as failed", "deleted without a lease"],
)
def test_a_change_that_no_request_explains_is_found(change):
    found = history(*WRITE_1, WRITE_2[0], ("fail", "q", "put", None))
    verdict = check_etcd(found.operations, Budget(), CommittedLog({2: CHANGES[2], 3: [change]}, 3).replay)
    assert [finding.name for finding in verdict.findings] == ["unrequested write"]


def test_unacknowledged_write_cannot_take_effect_before_its_call() -> None:
    early = (
        ("invoke", "p", "range", {"key": "a"}),
        ("ok", "p", "range", {"kvs": [row("2", 2, 3, 2)], "count": 1, "revision": 3}),
    )
    assert judged(history(*WRITE_1, *early, *WRITE_2)) is Validity.VIOLATION


def test_log_with_a_missing_or_wrong_entry_is_found() -> None:
    assert CommittedLog(CHANGES, 4).findings() == []
    incomplete = {revision: events for revision, events in CHANGES.items() if revision != 3}
    assert [finding.name for finding in CommittedLog(incomplete, 4).findings()] == ["missing revision"]
    wrong = {**CHANGES, 3: [put("a", "2", 3, create=2, version=7)]}
    assert [finding.name for finding in CommittedLog(wrong, 4).findings()] == ["row"]


def operation(f: str, call: int, argument: dict[str, Any], outcome: dict[str, Any] | None) -> Operation:
    return Operation("p", f, freeze(argument), freeze(outcome), call, None if outcome is None else call + 1)


def compacted(to: int, call: int, revision: int | None) -> Operation:
    """Returns a compaction. `revision` is None if there was no response."""
    return operation("compact", call, {"revision": to}, None if revision is None else {"revision": revision})


def read_past(at: int, call: int, **outcome: Any) -> Operation:
    return operation("range", call, {"key": "a", "revision": at}, outcome)


def test_compactions_are_placed_at_their_latest_possible_position() -> None:
    argument = [compacted(3, 1, 5), compacted(4, 3, None), compacted(7, 5, 8), compacted(9, 7, None), compacted(12, 9, 13)]
    assert locate_compactions(argument, 11) == [(5, 3), (8, 4), (8, 7), (11, 9)]
    replay = CommittedLog(CHANGES, 4, [(3, 2)]).replay
    assert [(each.revision, each.compacted) for each in replay.compactions] == [(3, 2)]
    assert replay.revision == 4


@pytest.mark.parametrize(
    ("seen", "expected"),
    [
        (read_past(2, 5, error="compacted"), []),
        (read_past(3, 5, error="compacted"), ["refused"]),
        (read_past(2, 5, count=1), ["served"]),
        (read_past(3, 5, count=1), []),
        (read_past(2, 1, count=1), []),
    ],
)
def test_only_compacted_revisions_may_be_rejected(seen: Operation, expected: list[str]) -> None:
    assert [finding.name for finding in judge_past_reads([compacted(3, 2, 5), seen])] == expected


def evidence(folder: Path, copies: dict[str, Changes], output: str) -> Evidence:
    log = folder / "node.log"
    log.write_text(output)
    return Evidence(
        folder / "history", CommittedLog(CHANGES, 4), copies, 1, 0.1, {"n1": log}, ("Traceback",), {}, 10.0, SystemClock()
    )


@pytest.mark.parametrize(
    ("copy", "validity"),
    [
        (CHANGES, Validity.OK),
        ({2: CHANGES[2], 3: CHANGES[3]}, Validity.UNKNOWN),
        ({**CHANGES, 3: [put("a", "3", 3, create=2, version=2)]}, Validity.VIOLATION),
        ({2: CHANGES[2], 4: CHANGES[4]}, Validity.VIOLATION),
    ],
)
def test_nodes_must_have_the_same_history(tmp_path: Path, copy: Changes, validity: Validity) -> None:
    assert judge(evidence(tmp_path, {"n1": copy}, ""))["nodes"].validity is validity


def test_traceback_in_a_log_is_found_and_too_few_operations_are_inconclusive(tmp_path: Path) -> None:
    recorder = HistoryRecorder(tmp_path / "history", SystemClock())
    recorder.note(STORE, "invoke", "p", "put", {"key": "a", "value": "1"})
    recorder.note(STORE, "ok", "p", "put", {"revision": 2})
    recorder.note(STORE, *WRITE_2[0])
    recorder.close()
    verdicts = judge(evidence(tmp_path, {}, "Traceback (most recent call last):\n"))
    assert verdicts["output"].validity is Validity.VIOLATION
    assert verdicts["store"].validity is Validity.UNKNOWN


def test_unavailability_is_attributed_to_the_fault_at_that_time(tmp_path: Path) -> None:
    recorder = HistoryRecorder(tmp_path / "history", SystemClock())
    recorder.close()
    assert read(recorder.path(STORE)) is None
    writes = [
        event
        for n, time in enumerate((1.0, 2.0, 2.5, 6.5, 7.0, 15.0, 16.0))
        for event in (
            Event("invoke", n, "put", (("key", "a"),), time=time - 0.1),
            Event("ok", n, "put", (("revision", n + 2),), time=time),
        )
    ]
    figures = measure(pair(writes), [FaultSpan("crash", 3.0, 4.0)], 0.5, 16.5)
    assert [(gap.name, gap.begin, round(gap.seconds, 3)) for gap in figures.gaps] == [
        ("whole run", 7.0, 8.0),
        ("crash", 2.5, 4.0),
    ]
    assert figures.percentile_ms(0.5) == pytest.approx(100)
    for picture in (charts.latency(figures), charts.throughput(figures)):
        assert picture.count('class="fault"') == 1
        assert picture.endswith("</svg>\n")


@pytest.mark.parametrize(
    ("silent", "expected"), [((3, 5.5), [0.5, 2.5]), ((1, 4), [2, 1]), ((2, 3), [1, 0.5])], ids=["second", "both", "aftermath"]
)
def test_an_outage_is_charged_to_the_fault_before_it(silent, expected):
    times = [n / 2 for n in range(21) if not silent[0] < n / 2 < silent[1]]
    history = pair(Event(kind, 1, "put", time=time) for time in times for kind in ("invoke", "ok"))
    figures = measure(history, [FaultSpan("crash", 1, 2), FaultSpan("partition", 3, 5)], 0, 10)
    assert [gap.seconds for gap in figures.gaps[1:]] == expected


UNREAD = {
    "register": lambda number: ("write", number, None),
    "append": lambda number: ("txn", [["append", "a", number]], [["append", "a", number]]),
    "compaction": lambda number: ("compact", {"revision": number}, {"revision": 20}),
    "lease": lambda number: ("lease_grant", {"id": number, "ttl": 5}, {"id": number, "ttl": 5}),
    "lock": lambda _: ("lock", {"name": "a"}, {"error": "lease not found"}),
    "election": lambda _: ("campaign", {"name": "a"}, {"error": "lease not found"}),
}


@pytest.mark.parametrize("workload", UNREAD)
def test_a_workload_whose_responses_prove_nothing_is_void(tmp_path, workload):
    recorder = HistoryRecorder(tmp_path / "history", SystemClock())
    for f, argument, response in map(UNREAD[workload], range(1, 20)):
        recorder.note(workload, "invoke", "p", f, argument)
        recorder.note(workload, "ok", "p", f, response)
    recorder.close()
    verdict = judge(evidence(tmp_path, {}, ""))[workload]
    assert (verdict.validity, [each.name for each in verdict.findings]) == (Validity.UNKNOWN, ["void"])
