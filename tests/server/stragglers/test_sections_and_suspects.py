"""Time limits by section, and which worker the report of a hang blames."""

import pytest

from raftkv.client.jobs.stacks import format_stacks
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs.failures import reason_of
from raftkv.server.stragglers.hangs import hang_of
from raftkv.server.stragglers.job import JobHeartbeats
from tests.server.state.jobs.jobs import JOB, Jobs, settings

LIMITS = pb.JobSettings(hang_timeout_ms=10_000, startup_timeout_ms=20_000, restore_timeout_ms=30_000, save_timeout_ms=40_000)
RANKS = {"a": 0, "b": 1, "c": 2}
WAITS = {"stack": "all_reduce", "in_collective": True}


def first_hang(silent="", limits=LIMITS, **workers):
    """Each node repeats its heartbeat, each a little later than the one before, so that `a` is the first to reach a limit."""
    heartbeats = JobHeartbeats(0.0, 1)
    for second in range(100):
        for node, fields in workers.items():
            if node != silent or not second:
                heartbeats.record(pb.HeartbeatRequest(node=node, **{"step": 60, **fields}), second + (node != "a") / 2)
        heartbeats.evaluate(limits, second + 0.5)
        if heartbeats.hung:
            return hang_of(heartbeats, RANKS, second + 0.5)
    return None


def reason(found):
    return found and reason_of(found.hang)


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        (pb.STEP, "all workers did not move on from step 60 for 11.5 s"),
        (pb.STARTUP, "all workers did not start up in 20.5 s"),
        (pb.RESTORING, "all workers did not finish restoring in 31.5 s"),
        (pb.SAVING, "all workers did not finish saving in 41.5 s"),
        (pb.UNWATCHED, None),
    ],
)
def test_each_section_has_its_limit_and_equal_workers_are_not_blamed(section, expected):
    assert reason(first_hang(a={"section": section}, b={"section": section})) == expected


def test_a_save_without_save_timeout_has_hang_timeout_also_beside_hang_factor():
    limits = pb.JobSettings(hang_factor=2, hang_timeout_ms=50_000)
    found = first_hang("", limits, a={"section": pb.SAVING, "step_seconds": 1})
    assert reason(found) == "all workers did not finish saving in 51.5 s"


def test_workers_that_wait_for_a_saving_one_have_its_limit():
    assert reason(first_hang(a={"section": pb.SAVING, "stack": "write"}, b=WAITS)) == "a did not finish saving in 41.5 s"


@pytest.mark.parametrize(
    "workers",
    [
        {"a": WAITS, "b": {"stack": "sleep"}},
        {"a": {"stack": "item"}, "b": {"stack": "sleep"}, "c": {"stack": "item"}},
        {"a": WAITS, "b": {}, "silent": "b"},
        {"a": WAITS, "b": {"step": 59}},
    ],
)
def test_the_worker_that_differs_is_blamed_and_its_stack_comes_first(workers):
    found = first_hang(**workers)
    assert reason(found).startswith("b did not move on")
    assert format_stacks(found.stacks).startswith("rank 1 on b:\n")


@pytest.mark.parametrize(
    ("timeout_ms", "silent", "expected"),
    [
        (0, "", None),
        (50_000, "", "a did not move on from step 60 for 51.5 s"),
        (0, "a", "a did not move on from step 60 for 22 s"),
    ],
)
def test_workers_that_wait_for_a_paused_one_have_its_limit_unless_it_is_frozen(timeout_ms, silent, expected):
    limits = pb.JobSettings(hang_factor=20, hang_timeout_ms=timeout_ms)
    found = first_hang(silent, limits, a={"paused": True, "stack": "evaluate"}, b={**WAITS, "step_seconds": 1})
    assert reason(found) == expected


@pytest.mark.parametrize("silent", ["", "a"])
def test_save_without_a_limit_excuses_the_others_unless_its_worker_is_frozen(silent):
    found = first_hang(silent, pb.JobSettings(hang_factor=20), a={"section": pb.SAVING}, b={**WAITS, "step_seconds": 1})
    assert bool(found) == bool(silent)


def test_ranks_are_right_if_only_the_first_worker_of_each_node_reports():
    heartbeats = JobHeartbeats(0.0, 1)
    for node in RANKS:
        heartbeats.record(pb.HeartbeatRequest(node=node, workers=8), 0.0)
    assert [each.rank for each in heartbeats.report("job", 0.0, ranks=RANKS.get, limit=9).each] == [0, 8, 16]


VOTES = WAITS | {"may_wait_for_device": True}
IN_ITEM = {"stack": "item", "may_wait_for_device": True}


@pytest.mark.parametrize("step", [59, 60])
def test_worker_that_may_wait_for_its_device_is_only_a_suspect(step):
    found = first_hang(a=VOTES, b=IN_ITEM | {"step": step}, c=VOTES)
    assert (found.hang.suspects, list(found.suspects), found.stacks[0].text) == (0, [], "item")
    jobs = Jobs(settings(3, 3, restart_hung=True))
    found.job, found.token = JOB, jobs.join_all(*RANKS).token
    jobs.log.apply(rendezvous_timeouts=pb.JobTimeouts(term=3, hangs=[found]))
    assert jobs.look().reason.endswith("s; at most a suspect, because it may be waiting for its device: b")
    assert not jobs.look().end.node


@pytest.mark.parametrize("stuck", [{"b": {"stack": "loader"}}, {"b": IN_ITEM, "silent": "b"}])
def test_worker_that_hangs_on_the_host_is_blamed_beside_one_that_waits_for_its_device(stuck):
    assert reason(first_hang(a=IN_ITEM, c=VOTES, **stuck)).startswith("b did not move on")
