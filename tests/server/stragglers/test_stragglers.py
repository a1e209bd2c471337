"""How heartbeats of workers show stragglers and hangs."""

from typing import Any

import pytest

from raftkv.errors import InvalidArgumentError
from raftkv.pb.rendezvous import HeartbeatRequest, JobSettings, StepMemory
from raftkv.server.stragglers.hangs import hang_of
from raftkv.server.stragglers.job import JobHeartbeats
from raftkv.server.stragglers.worker import WorkerHeartbeats, check_heartbeat

NODES = ["a", "b", "c", "d"]


def beat(node: str, step: int, step_s: float = 1.0, work_s: float = 0.0, *, paused: bool = False) -> HeartbeatRequest:
    return HeartbeatRequest(node=node, step=step, step_seconds=step_s, work_seconds=work_s, paused=paused)


def job(works: dict[str, float], *, seconds: int = 20, step_s: float = 1.0) -> JobHeartbeats:
    """Nodes with one step a second, and the given seconds of work in each step."""
    heartbeats = JobHeartbeats(0.0)
    for second in range(seconds):
        for node, work_s in works.items():
            heartbeats.record(beat(node, second, step_s, work_s), float(second))
        heartbeats.evaluate(JobSettings(), 0.0)
    return heartbeats


def scores(heartbeats: JobHeartbeats) -> dict[str, float]:
    report = heartbeats.report("job", 20.0, ranks=NODES.index, limit=10)
    return {each.node: round(each.score, 2) for each in report.each}


def test_worker_with_twice_the_work_time_of_the_others_is_a_straggler() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4, "c": 0.8, "d": 0.4})
    assert scores(heartbeats) == {"a": 1.0, "b": 1.0, "c": 0.5, "d": 1.0}
    assert heartbeats.summary("job").stragglers == 1


def test_worker_that_becomes_slower_is_a_straggler_even_if_all_do() -> None:
    heartbeats = job(dict.fromkeys(NODES, 0.4))
    for second in range(20, 30):
        for node in NODES:
            heartbeats.record(beat(node, second, 1.0, 0.8), float(second))
        heartbeats.evaluate(JobSettings(), 0.0)
    assert all(score < 0.7 for score in scores(heartbeats).values())
    (one, *_) = heartbeats.workers.values()
    assert one.relative_score(heartbeats.median_s) == 1.0


def test_one_slow_step_does_not_make_a_straggler() -> None:
    heartbeats = job(dict.fromkeys(NODES, 0.4))
    heartbeats.record(beat("a", 20, 1.0, 0.6), 20.0)
    heartbeats.evaluate(JobSettings(), 0.0)
    assert heartbeats.summary("job").stragglers == 0


def test_worker_is_no_straggler_before_a_few_heartbeats() -> None:
    heartbeats = job({"a": 0.4, "b": 4.0}, seconds=1)
    assert heartbeats.summary("job").stragglers == 0


def test_new_leader_continues_with_the_scores_of_the_last_one() -> None:
    old = job({"a": 0.4, "b": 0.4, "c": 0.8})
    new = JobHeartbeats(100.0)
    for key, worker in old.workers.items():
        request = beat(key[0], 21, 1.0, worker.work_s)
        worker.fill_memory(request.memory)
        new.record(request, 100.0)
    new.evaluate(JobSettings(), 0.0)
    assert {key: round(each.score(new.median_s), 3) for key, each in new.workers.items()} == {
        key: round(each.score(old.median_s), 3) for key, each in old.workers.items()
    }
    assert new.summary("job").stragglers == 1


def hung(heartbeats: JobHeartbeats, now: float, **settings: Any) -> list[str]:
    heartbeats.evaluate(JobSettings(**settings), now)
    return [worker.node for worker in heartbeats.hung]


def test_worker_without_progress_for_hang_timeout_hangs_even_if_it_sends_heartbeats() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4}, seconds=10)
    for second in range(10, 40):
        heartbeats.record(beat("a", second), float(second))
        heartbeats.record(beat("b", 9, 0.0), float(second))
    assert hung(heartbeats, 39.0, hang_timeout_ms=30_000) == []
    heartbeats.record(beat("b", 9, 0.0), 39.1)
    assert hung(heartbeats, 39.1, hang_timeout_ms=30_000) == ["b"]
    assert hung(heartbeats, 39.1) == []


def test_worker_without_progress_for_hang_factor_times_its_step_time_hangs() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4}, seconds=10, step_s=2.0)
    assert hung(heartbeats, 9.0 + 20.0, hang_factor=10) == []
    assert hung(heartbeats, 9.0 + 20.1, hang_factor=10) == ["a", "b"]


def test_hang_of_short_steps_lasts_at_least_a_few_heartbeat_intervals() -> None:
    heartbeats = job({"a": 0.01}, step_s=0.01)
    assert hung(heartbeats, 19.0 + 2.9, hang_factor=10) == []
    assert hung(heartbeats, 19.0 + 3.1, hang_factor=10) == ["a"]


def test_only_hang_timeout_applies_to_a_paused_worker() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4}, seconds=10)
    heartbeats.record(beat("a", 9, 0.0, paused=True), 10.0)
    assert hung(heartbeats, 200.0, hang_factor=10) == ["b"]
    assert hung(heartbeats, 200.0, hang_timeout_ms=100_000, hang_factor=10) == ["a"]
    heartbeats.record(beat("a", 9, 0.0), 300.0)
    assert hung(heartbeats, 305.0, hang_factor=10) == ["b"]


def test_hang_of_all_workers_names_the_lowest_step_first() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4}, seconds=10)
    heartbeats.record(beat("a", 10), 10.0)
    heartbeats.evaluate(JobSettings(hang_timeout_ms=1000), 60.0)
    hang = hang_of(heartbeats, {"a": 0, "b": 1}, 60.0).hang
    assert (list(hang.nodes), hang.workers, hang.whole_job, hang.step, hang.still_ms) == (["b", "a"], 2, True, 9, 51_000)


def test_workers_of_finished_nodes_are_removed() -> None:
    heartbeats = job({"a": 0.4, "b": 0.4})
    heartbeats.evaluate(JobSettings(), 20.0, {"b"})
    assert list(heartbeats.workers) == [("a", 0)]


def test_report_of_a_large_job_has_the_worst_workers_and_a_longer_interval() -> None:
    heartbeats = JobHeartbeats(0.0)
    for number in range(10_000):
        for step in range(4):
            heartbeats.record(beat(str(number), step, 1.0, 0.4 if number % 100 else 0.8), float(step))
    heartbeats.evaluate(JobSettings(), 0.0)
    report = heartbeats.report("job", 4.0, ranks=int, limit=100)
    assert (report.workers, report.stragglers, [each.rank for each in report.each]) == (10_000, 100, [*range(0, 10_000, 100)])
    assert heartbeats.again_ms == 5000


@pytest.mark.parametrize("seconds", [-1.0, float("nan"), float("inf"), 1e300])
def test_invalid_times_are_rejected(seconds: float) -> None:
    for wrong in (
        HeartbeatRequest(step_seconds=seconds),
        HeartbeatRequest(work_seconds=seconds),
        HeartbeatRequest(memory=StepMemory(usual_seconds=seconds)),
    ):
        with pytest.raises(InvalidArgumentError):
            check_heartbeat(wrong)


def test_each_worker_of_a_node_has_its_own_rank() -> None:
    heartbeats = JobHeartbeats(0.0)
    for node in "ab":
        for worker in (0, 1):
            heartbeats.record(HeartbeatRequest(node=node, worker=worker, workers=2, step=1), 0.0)
    report = heartbeats.report("job", 1.0, ranks=NODES.index, limit=10)
    assert [(each.node, each.worker, each.rank) for each in report.each] == [("a", 0, 0), ("a", 1, 1), ("b", 0, 2), ("b", 1, 3)]


def test_step_that_decreases_counts_as_progress() -> None:
    worker = WorkerHeartbeats(beat("a", 10), 0.0)
    worker.record(beat("a", 5), 9.0)
    assert (worker.step, worker.step_changed_at) == (5, 9.0)
