"""Which ranks the cluster names from the readings of collectives, and for which node the round then counts."""

import pytest

from raftkv.errors import InvalidArgumentError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import Evidence
from raftkv.server.state.jobs.awaited import Verdict, judge
from raftkv.server.state.jobs.readings import NodeReadings
from raftkv.training.job_account import conclusion, why_failed
from raftkv.training.round_end.compat import EVIDENCE_STEP_MS, ROUND_START_MS
from tests.server.state.jobs.jobs import LOST, Jobs, settings


def rank(state="RUNNING", *, operation="", recorded=True, counts_sends=False, size=0, **fields):
    """Names in upper case are groups."""
    counts = {name: fields.pop(name) for name in list(fields) if name.isupper()}
    reading = pb.WorkerReading(**{"state": state, "place": "a.py:1 in f", "current": True, **fields})
    for name, count in counts.items():
        group = reading.groups.add(name=name, size=size, sequence=count, operation=operation, counts_sends=counts_sends)
        if recorded:
            group.collectives = count
    return reading


def timed_out(**fields):
    return rank("LOST_PEER", gave_up=True, **fields)


def nccl(state="RUNNING", **fields):
    return rank(state, recorded=False, on_device=True, **fields)


def aborted(**fields):
    return nccl("CRASHED", current=False, gave_up=True, **fields)


def of_node(node, worker, *, final=True):
    readings = pb.Readings(host=node, workers=[worker], final=final)
    readings.workers[0].rank = "abcd".index(node)
    return readings


def verdict(*ranks, succeeded="", ended=True):
    readings = {
        node: each and NodeReadings.of(of_node(node, each, final=ended)) for node, each in zip("abcd", ranks, strict=False)
    }
    return judge(readings, succeeded, ended=ended)


NOBODY = "the collectives point at no rank: "
LATE = {"place": "a.py:9 in save", "length_ms": 9000, "ended_ms": 500}
EARLY = LATE | {"ended_ms": 4000}


@pytest.mark.parametrize(
    ("ranks", "text", "node"),
    [
        ([timed_out(G=8), rank(G=7), rank(G=8, blocked=True)], "2 ranks waited in a collective for rank 1 on b, which is at a", "b"),
        ([timed_out(G=8), rank(G=7), rank(G=7)], "for rank 1 on b and rank 2 on c, which are at", ""),
        ([timed_out(G=8), rank(G=7), None], "for rank 1 on b, which is at a.py:1 in f; rank 0 on a is in torch", ""),
        ([timed_out(G=8), rank(G=7), rank("UNKNOWN")], "for rank 1 on b, which is at", ""),
        ([timed_out(G=8), rank("STOPPED", G=8, current=False)], "rank 1 on b, which does not answer and is stopped", "b"),
        ([timed_out(G=8), rank(G=7), rank("SILENT", G=8, current=False)], "2 ranks waited in a collective for rank 1 on", "b"),
        ([timed_out(G=8), rank(G=7, H=5, blocked=True), rank(H=4)], "2 ranks waited in a collective for rank 2 on c,", "c"),
        ([aborted(G=8), nccl(G=7, H=5), nccl(H=4, on_host=True)], "2 ranks waited in a collective for rank 2 on c,", ""),
        ([nccl(F=3), nccl(F=2, G=8), aborted(G=7, H=5), nccl(H=4, on_host=True)], "3 ranks waited in a collective for rank 3 on d,", ""),
        ([rank(F=4), rank(F=5, blocked=True), timed_out(G=8), rank(G=7)], "1 rank waited in a collective for rank 3 on d, which", "d"),
        ([aborted(G=8, blocked=True), nccl(G=7, on_host=True)], "for rank 1 on b, which is at", ""),
        ([aborted(G=9), nccl(G=7)], "suspect, because it is known only by its numbers, and may be waiting for its device: rank 1", ""),
        ([aborted(G=9), nccl("STOPPED", G=7)], "for rank 1 on b, which does not answer", ""),
        ([timed_out(G=8), rank(G=7, activity="DATA_LOADER")], "which is at a.py:1 in f and waits for its DataLoader", "b"),
        ([aborted(G=8), nccl(G=7, H=5, size=2), None], "collective; at most a suspect", ""),
        ([rank(G=8, blocked=True), rank(G=7, may_send=True), timed_out(G=7, may_send=True)], "collective; at most a suspect", ""),
        ([timed_out(G=8), rank(G=7, may_send=True)], "collective; at most a suspect", ""),
        ([timed_out(G=3, recorded=False, counts_sends=True), rank(G=6, recorded=False)], "collective; at most a suspect", ""),
        ([rank("LOST_PEER", G=8), rank("FINISHED", G=7), rank(G=7)], "for rank 1 on b, which had already finished;", ""),
        ([rank("LOST_PEER", current=False), rank("FINISHED", current=False)], "probably for rank 1 on b, which had", ""),
        ([rank("LOST_PEER", G=8), rank("DESTROYED", G=7)], "rank 1 on b, which has destroyed its process groups and is at a", ""),
        ([rank("LOST_PEER", G=8), rank("DESTROYED", current=False)], "probably for rank 1 on b, which had already left the", ""),
        ([timed_out(G=8, still_ms=9000), rank("LOST_PEER", G=8, pause=LATE)], "rank 1 on b, which arrived too late from a", ""),
        ([timed_out(G=8, H=1), rank(G=7, H=2, blocked=True)], "2 ranks waited for each other", ""),
        ([timed_out(G=8, operation="barrier"), timed_out(G=8, operation="gather")], "rank 1 on b is in gather at", ""),
    ],
)  # fmt: skip
def test_awaited_ranks_are_named_and_the_round_counts_only_for_a_certain_node(ranks, text, node):
    found = verdict(*ranks)
    assert text in found.text
    assert (found.awaited, found.node) == (True, node)


@pytest.mark.parametrize(
    "ranks",
    [
        pytest.param([timed_out(G=8), timed_out(G=8)], id="broken link"),
        pytest.param([timed_out(G=8), timed_out(G=7, H=5), timed_out(H=5)], id="broken link in a mesh"),
        pytest.param([timed_out(G=8), rank("FINISHED", G=8), timed_out(G=8)], id="finished after the collective"),
        pytest.param([rank("LOST_PEER", G=8), rank(G=7)], id="reset beside a slow rank"),
        pytest.param([rank("CRASHED", G=3, current=False), rank("LOST_PEER", G=8), rank(G=7)], id="crash beside a slow rank"),
        pytest.param([aborted(G=7), rank("LOST_PEER", G=8), rank(G=7)], id="crash in a long step"),
        pytest.param([rank("CRASHED", G=3, current=False), rank("LOST_PEER", G=8), rank("FINISHED")], id="crash at the end"),
        pytest.param([timed_out(G=8, still_ms=9000), timed_out(G=8, pause=EARLY)], id="broken link after a save"),
        pytest.param([timed_out(G=8, size=2), rank(G=7), rank(G=3)], id="groups with one name"),
        pytest.param([aborted(G=7, still_ms=9000), rank("LOST_PEER", G=8, pause=LATE)], id="crash after a pause of all"),
        pytest.param([aborted(G=7), nccl("SILENT", G=7, current=False)], id="crash beside a long call"),
        pytest.param([timed_out(G=8), rank("DESTROYED", G=8)], id="victim that has caught its error"),
        pytest.param([timed_out(G=8), None], id="no readings"),
        pytest.param([rank(F=4), rank(F=5, blocked=True), timed_out(G=8), timed_out(G=8)], id="slow rank in another group"),
        pytest.param([rank("SILENT", F=5), rank(F=5, blocked=True), timed_out(G=8)], id="long call in another group"),
    ],
)
def test_in_doubt_the_text_only_says_who_is_where(ranks):
    found = verdict(*ranks)
    assert found.text.startswith(NOBODY)
    assert (found.awaited, found.node) == (False, "")


def test_text_is_bounded_and_printable():
    workers = [rank(G=7 + (number == 0), place=f"\x1b{number}" * 999, rank=number) for number in range(64)]
    text = judge({"a": NodeReadings.of(pb.Readings(host="h" * 999, workers=workers))}, (), ended=False).text
    assert text.isprintable()
    assert len(text) < 4000


@pytest.mark.parametrize("excess", [0, 1])
def test_too_many_readings_get_no_verdict(monkeypatch, excess):
    monkeypatch.setattr("raftkv.server.state.jobs.awaited.MAX_READINGS", 5 - excess)
    assert (verdict(timed_out(G=8), rank(G=7, H=1)) == Verdict()) == bool(excess)


def world(**limits):
    jobs = Jobs(settings(1, 3, **limits))
    return jobs, jobs.join_all(*"abc").token


def report(jobs, token, *, final=True, **ranks):
    for node, each in ranks.items():
        jobs.report(node, "READINGS", token, readings=of_node(node, each, final=final))
    return jobs.restarted()


@pytest.mark.parametrize(
    ("ranks", "remaining"),
    [
        ({"a": timed_out(G=8), "b": rank(G=7), "c": timed_out(G=8)}, "ac"),
        ({"a": timed_out(G=8), "b": rank(G=7)}, "abc"),
        ({"a": aborted(G=8), "b": nccl(G=7), "c": nccl(G=8)}, "abc"),
        ({"a": timed_out(G=8), "b": timed_out(G=8), "c": timed_out(G=8)}, "bc"),
        ({}, "bc"),
    ],
)
@pytest.mark.parametrize("leaves", [False, True])
def test_round_counts_for_the_awaited_node_for_none_or_as_without_readings(ranks, remaining, leaves):
    jobs, token = world(max_node_failures=1)
    assert jobs.join("a", after=token, **LOST).needs_readings
    jobs = report(jobs, token, **ranks)
    if leaves:
        jobs.leave("a")
    jobs.join_all("b", "c", after=token)
    assert {"a", "b", "c"} - set(jobs.rendezvous.jobs["job"].exclusions.excluded) == set(remaining)
    assert jobs.world()
    assert not jobs.restarted().rendezvous.timers.running
    assert (" waited " in jobs.keys()["history/00000001"]["reason"]) == (remaining != "bc")


def test_reason_keeps_its_beginning_and_its_end_for_earlier_agents():
    jobs, token = world()
    jobs.join("a", after=token, **LOST)
    reason = report(jobs, token, a=timed_out(G=8), b=rank(G=7), c=timed_out(G=8)).look().reason
    wait = "2 ranks waited in a collective for rank 1 on b, which is at a.py:1 in f"
    assert reason == f"worker failed: {wait}; then worker failed on a: {LOST['failure']}"


def test_real_error_outranks_the_awaited_rank():
    jobs, token = world(max_node_failures=1)
    jobs.join("a", after=token, **LOST)
    jobs = report(jobs, token, a=timed_out(G=8), b=rank(G=7), c=timed_out(G=8))
    jobs.join("c", after=token, failure="no data", failed_at_ms=ROUND_START_MS + 9)
    assert jobs.look().reason == "worker failed on c: no data"
    jobs.join("b", after=token)
    assert jobs.world() == ["a", "b"]


def test_error_that_the_awaited_rank_handles_stays_in_the_first_cause():
    jobs, token = world()
    error = "rank 1 on b, while handling: ValueError: no data"
    jobs.report("b", "FATAL", reason=error, failed_at_ms=ROUND_START_MS + Evidence.OTHER_HANDLER * EVIDENCE_STEP_MS)
    (finding,) = why_failed(report(jobs, token, a=timed_out(G=8), b=rank(G=7), c=timed_out(G=8)).look())
    assert finding.problem.startswith("first cause: 2 ranks waited")
    assert finding.problem.endswith(error)


def test_failed_job_names_a_finished_node_that_has_sent_no_readings():
    jobs, token = world()
    jobs.report("c", "SUCCESS")
    jobs.report("a", "FATAL", reason=LOST["failure"], failed_at_ms=LOST["failed_at_ms"])
    jobs = report(jobs, token, a=rank("LOST_PEER", G=8), b=rank("LOST_PEER", G=8))
    jobs.ring("READINGS")
    (finding,) = why_failed(jobs.look())
    assert finding.problem.startswith("first cause: 2 ranks waited in a collective, probably for c, which had already finished")
    assert not finding.advice


def test_standstill_lasts_until_a_node_moves_and_reports_change_no_key():
    jobs, token = world()
    jobs = report(jobs, token, final=False, a=rank(G=8))
    revision = jobs.log.machine.store.revision
    jobs = report(jobs, token, final=False, b=rank(G=7))
    assert (jobs.look().standstill, jobs.log.machine.store.revision) == ("", revision)
    jobs = report(jobs, token, final=False, c=rank(G=8))
    assert jobs.look().standstill == "2 ranks wait in a collective for rank 1 on b, which is at a.py:1 in f"
    assert not jobs.report("b", "READINGS").standstill
    jobs.ring("READINGS")
    assert (jobs.look().standstill, jobs.look().token) == ("", token)


def test_readings_need_the_world_and_a_bounded_size():
    jobs, token = world()
    with pytest.raises(RoundOverError):
        report(jobs, token - 1, a=rank(G=8))
    with pytest.raises(InvalidArgumentError):
        report(jobs, token, a=rank(place="x" * 70_000))


@pytest.mark.parametrize(("lowest", "node"), [((0, 0, 2, 2), "b"), ((0, 0, 2), "")])
def test_groups_with_one_name_are_told_apart_if_all_have_sent_their_lowest_rank(lowest, node):
    ranks = [timed_out(G=8, size=2), rank(G=7, size=2), rank(G=3, size=2), rank(G=3, size=2)]
    for each, number in zip(ranks, lowest, strict=False):
        each.groups[0].lowest_rank = number
    assert verdict(*ranks).node == node


@pytest.mark.parametrize(
    ("behind", "repeats", "differ"), [("barrier", 2, True), ("barrier", 1, False), ("all_reduce of [4]", 2, False)]
)
def test_collective_in_place_of_an_earlier_bucket_is_a_different_one(behind, repeats, differ):
    ahead = timed_out(G=9, operation="all_reduce of [8]")
    ahead.groups[0].repeats = repeats
    assert ("different collectives" in verdict(ahead, rank(G=7, blocked=True, operation=behind)).text) == differ


def test_timeout_before_the_first_group_shows_which_node_was_not_waiting():
    assert verdict(timed_out(), rank()).facts.busy_nodes == ["b"]
    assert verdict(timed_out(), rank(blocked=True)).facts.busy_nodes == []
    assert verdict(rank("LOST_PEER"), rank()) == Verdict()


STILL = {"G": 8, "stood_still": True}


@pytest.mark.parametrize(
    ("evidence", "ranks", "gave_up", "counted"),
    [
        pytest.param("LOST_PEER", [timed_out(G=8), rank(G=8), timed_out(G=8)], True, "", id="pipeline"),
        pytest.param("LOST_PEER", [rank("LOST_PEER", G=8), rank(G=8), timed_out(G=8)], True, "", id="peer has timed out"),
        pytest.param("ABORT", [aborted(**STILL), nccl(**STILL), aborted(**STILL)], True, "", id="watchdog"),
        pytest.param("LOST_PEER", [timed_out(G=8), rank(G=8, blocked=True), timed_out(G=8)], True, "a", id="dead card"),
        pytest.param("ABORT", [aborted(**STILL), nccl(**STILL), nccl(G=8)], False, "a", id="other abort"),
        pytest.param("LOST_PEER", [rank("LOST_PEER", G=8), rank(G=8), rank(G=8)], False, "a", id="lost connection"),
        pytest.param("ERROR", [rank("CRASHED", G=8), rank(G=8), timed_out(G=8)], False, "a", id="own error"),
    ],
)
def test_giving_up_a_wait_makes_no_rank_the_cause(evidence, ranks, gave_up, counted):
    jobs, token = world(max_node_failures=1)
    jobs.join("a", after=token, failure="rank 0", failed_at_ms=ROUND_START_MS, facts=pb.Failure(evidence=evidence))
    jobs = report(jobs, token, **dict(zip("abc", ranks, strict=True)))
    status = jobs.join_all("b", "c", after=token)
    assert (status.end.counted_node, set(jobs.world())) == (counted, set("abc") - {counted})
    assert conclusion(status).startswith("the cause is unknown" if gave_up else "first cause")


@pytest.mark.parametrize(
    ("ranks", "overdue", "node"),
    [
        ([rank(G=7, steady=True), rank(G=8), rank(G=8, steady=True)], "abc", "c"),
        ([rank(G=8), rank(G=8, steady=True, blocked=True), rank(G=8)], "abc", "b"),
        pytest.param([rank(G=7), rank(G=8, steady=True), rank(G=8)], "ab", "", id="a node has moved later"),
        pytest.param([rank(G=7, steady=True), rank(G=8), rank(G=8)], "abc", "", id="those that are ahead work"),
        pytest.param([nccl(G=8, steady=True)] * 3, "abc", "", id="no rank is seen to wait"),
    ],
)
def test_standstill_is_overdue_only_if_all_stand_still_and_a_rank_has_waited_at_one_place(ranks, overdue, node):
    jobs, token = world()
    for name, each in zip("abc", ranks, strict=True):
        readings = of_node(name, each, final=False)
        readings.overdue = name in overdue
        jobs.report(name, "READINGS", token, readings=readings)
    assert jobs.restarted().look().standstill_facts.overdue_node == node


def stall(*ranks, overdue="abc"):
    jobs, token = world()
    for name, each in zip("abc", ranks, strict=True):
        if each is not None:
            readings = of_node(name, each, final=False)
            readings.overdue = name in overdue
            jobs.report(name, "READINGS", token, readings=readings)
    jobs.ring("READINGS")
    return jobs.restarted().look()


INIT = rank(initializing=True, blocked=True, steady=True, still_ms=60_000)
EXPORTS = rank("DESTROYED", G=8, steady=True, still_ms=60_000)
EXITED = rank("FINISHED", G=8)


@pytest.mark.parametrize(
    ("ranks", "text"),
    [
        ([INIT, rank(still_ms=900_000), INIT], "2 ranks wait in init_process_group for rank 1 on b, which is at a.py:1 in f"),
        ([INIT, None, INIT], "; no readings from b"),
        ([INIT, INIT, INIT], "3 ranks wait in init_process_group: "),
        ([EXITED, EXPORTS, EXITED], "not all workers have exited: rank 1 on b has destroyed its process groups and is at a.py"),
        ([EXITED, rank("FINISHED", G=8, pid=77, still_ms=60_000), EXITED], "rank 1 is process 77"),
    ],
)
def test_stall_outside_of_process_groups_gets_a_note_but_is_never_overdue(ranks, text):
    status = stall(*ranks)
    assert text in status.standstill
    assert (status.standstill_facts.still_ms, status.standstill_facts.overdue_node) == (60_000, "")


@pytest.mark.parametrize("ranks", [[rank()] * 3, [EXITED] * 3, [EXPORTS, None, None]])
def test_ranks_that_prepare_have_exited_or_may_still_train_are_no_stall(ranks):
    assert not stall(*ranks).standstill


def gloo(state="RUNNING", **fields):
    reading = rank(state, recorded=False, steady=True, **fields)
    reading.groups[0].gloo = True
    return reading


@pytest.mark.parametrize(
    ("ranks", "node"),
    [
        pytest.param([gloo(G=4), gloo("FINISHED", G=2), gloo(G=2)], "", id="upload after monitored_barrier"),
        pytest.param([gloo(G=4, may_wait=True, on_host=True), gloo(G=2), gloo(G=2)], "", id="upload by os.system"),
        pytest.param([gloo(G=4), gloo(G=2, may_wait=True, moving=True), gloo(G=2)], "", id="another rank computes"),
        pytest.param([gloo(G=7), gloo(G=8, may_wait=True), gloo(G=8, may_wait=True)], "b", id="backward"),
        pytest.param([gloo(G=9), gloo(G=8, may_wait=True), gloo(G=8, may_wait=True)], "a", id="backward after the barrier"),
        pytest.param([gloo(G=4, N=7), gloo(G=2, N=8), gloo(G=2, N=8)], "b", id="NCCL beside a side group"),
    ],
)
def test_lead_in_a_gloo_group_ends_a_round_only_if_a_member_may_wait(ranks, node):
    assert stall(*ranks).standstill_facts.overdue_node == node


@pytest.mark.parametrize(("state", "moving", "node"), [("RUNNING", True, ""), ("RUNNING", False, "b"), ("STOPPED", True, "b")])
def test_round_counts_for_no_node_if_the_awaited_rank_is_still_at_work(state, moving, node):
    found = verdict(timed_out(G=8), rank(state, G=7, moving=moving))
    assert (found.awaited, found.node) == (True, node)


@pytest.mark.parametrize(("overdue", "pending"), [("ac", "b"), ("abc", "")])
def test_facts_name_the_activity_and_the_node_that_blocks_standstill_timeout(overdue, pending):
    facts = stall(rank(G=8, steady=True), rank(G=7, activity="SAVING"), rank(G=8), overdue=overdue).standstill_facts
    assert (facts.activity, facts.pending_node) == (pb.WorkerReading.SAVING, pending)
