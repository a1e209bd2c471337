"""Work on many shards or closed jobs runs in slices that do not grow with them. Work is counted in executed lines."""

import asyncio
import sys
from collections.abc import Generator
from types import SimpleNamespace

import pytest

import raftkv
from raftkv.errors import InvalidArgumentError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.replica.leader.job_timers import JobTimers
from raftkv.server.rpc.checkpoint_reads import CheckpointReads
from raftkv.server.rpc.node_reports import NodeReportBatcher
from raftkv.server.state.jobs import retention
from raftkv.server.state.mvcc import finish
from raftkv.server.stragglers.job import JobHeartbeats
from raftkv_chaos.rigs.replicas import simulate
from raftkv_chaos.sim.thresholds import lowered
from tests.server.state.commands import command
from tests.server.state.jobs.jobs import JOB, Jobs, announcement, formed, next_round, settings, shards

N = 4
CHECKS_OF_A_TXN = {"_choose_path", "_check_puts", "_check_put", "_check_ranges", "_count_each"}
"""They visit all operations of a transaction in one slice, and each shard that is saved again is a put."""


@pytest.fixture(autouse=True)
def _short_slices(monkeypatch):
    monkeypatch.setattr(retention, "MAX_CLOSED_JOBS", 2)
    names = "mvcc.sliced_work.SLICE_ROWS", "mvcc.large_commit.MAX_DIRECT_CHANGES", "jobs.checkpoints.SWEPT_SHARDS"
    with lowered({f"state.{name}": 4 for name in names}):
        yield


def lines_of(work, ignored=()):
    count = 0

    def trace(frame, event, _):
        nonlocal count
        if "/raftkv/server/" not in frame.f_code.co_filename or frame.f_code.co_name in ignored:
            return None
        count += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def longest_slice(begin, ignored=()):
    """Runs work to its end, and returns the lines of its longest slice."""
    results = []
    lines = [lines_of(lambda: results.append(begin()), ignored)]
    while isinstance(results[0], Generator) and results[-1] is not StopIteration:
        lines.append(lines_of(lambda: results.append(next(results[0], StopIteration)), ignored))
    return max(lines)


def applied(jobs, ignored=(), **body):
    jobs.log.write()
    entry = Entry(jobs.log.machine.applied_index + 1, 3, EntryKind.NORMAL, command(**body))
    return longest_slice(lambda: jobs.log.machine.apply(entry), ignored)


def assert_bounded(work):
    small, large = work(N), work(10 * N)
    if raftkv.build() == "interpreted":  # compiled lines cannot be counted
        assert large <= 1.5 * small


def save(jobs, nodes, location, step=1):
    for node in nodes:
        jobs.change(announce=announcement(jobs, node, step, location=location))


def locations(jobs):
    """Those of the rows, which must also be those of the keys and of a restarted replica."""
    found = [shard.location for shard in shards(jobs).get(1, ())]
    assert shards(jobs.restarted()) == shards(jobs)
    assert [row["location"] for key, row in jobs.keys().items() if key.startswith(("shards/", "staged/"))] == found
    return found


def read(encoded):
    return {each.step: list(each.shards) for each in pb.CheckpointsResponse.FromString(finish(encoded)).checkpoints}


@pytest.mark.parametrize("common", [False, True])
def test_shards_are_read_in_slices(common):
    def work(size):
        jobs = formed(2 * size, common=common)
        for step in (1, 2):
            save(jobs, jobs.world()[::2], "/even", step)
            save(jobs, jobs.world()[1::2], "/odd", step)
        jobs.log.write()
        assert read(CheckpointReads(jobs.rendezvous).encoded(JOB, latest=False)) == shards(jobs)
        assert [len(each) for each in shards(jobs).values()] == [16 * size] * 2
        return longest_slice(lambda: CheckpointReads(jobs.rendezvous).encoded(JOB, latest=False))

    assert_bounded(work)


def test_readers_share_the_work_on_the_latest_checkpoint_until_it_is_replaced():
    jobs = formed(N, common=False)
    reads = CheckpointReads(jobs.rendezvous)
    save(jobs, jobs.world(), "/old")
    slow = reads.encoded(JOB, latest=True)
    next(slow)
    jobs.change(discard=pb.DiscardRequest(job=JOB, step=1))
    save(jobs, jobs.world(), "/new")
    assert read(slow) == shards(jobs)
    assert not list(reads.encoded(JOB, latest=True)), "it needs no second slice"


@pytest.mark.parametrize("together", [False, True])
def test_a_checkpoint_is_replaced_in_slices(together):
    def work(size):
        jobs = formed(size, common=False)
        save(jobs, jobs.world(), "/old")
        next_round(jobs)
        *others, last = jobs.world()
        save(jobs, others, "/new")
        change = {"announce": announcement(jobs, last, location="/new")}
        reports = {"job": JOB, "each": [{"change": change, "incarnation": "1", "sequence": 1}]}
        lines = applied(jobs, CHECKS_OF_A_TXN, **({"node_reports": reports} if together else {"rendezvous": change}))
        assert locations(jobs) == ["/new"] * 8 * size
        return lines

    assert_bounded(work)


@pytest.mark.parametrize("workers", [0, 3])
def test_other_shards_than_before_leave_none_of_the_earlier_ones(workers):
    jobs = formed(2 * N, common=False)
    save(jobs, jobs.world(), "/old")
    next_round(jobs)
    for node in reversed(jobs.world()):
        jobs.change(announce=announcement(jobs, node, location="/new", workers=workers, others=range(1, workers)))
    assert locations(jobs) == ["/new"] * 2 * N * (workers or 1)


def test_a_rejected_last_shard_replaces_nothing():
    jobs = formed(N, common=False)
    save(jobs, jobs.world(), "/old")
    next_round(jobs)
    *others, last = jobs.world()
    save(jobs, others, "/new")
    jobs.change(announce=announcement(jobs, last, others=()))
    with pytest.raises(InvalidArgumentError):
        jobs.change(announce=announcement(jobs, last, workers=2, others=[1]))
    assert {shard.location for shard in shards(jobs)[1]} == {"/old"}


def test_a_discarded_checkpoint_makes_room_in_slices():
    def work(size):
        jobs = formed(size, common=False)
        save(jobs, jobs.world(), "/old")
        jobs.change(discard=pb.DiscardRequest(job=JOB, step=1))
        first, *others = jobs.world()
        lines = applied(jobs, rendezvous={"announce": announcement(jobs, first, location="/new")})
        save(jobs, others, "/new")
        assert locations(jobs) == ["/new"] * 8 * size
        return lines

    assert_bounded(work)


def test_the_checkpoint_of_a_survivor_makes_room_in_slices():
    def work(size):
        jobs = formed(size, common=False)
        about = {"job": JOB, "node": "n0", "token": jobs.look().token, "step": 1}
        jobs.change(hand_over={**about, "kind": "OPT_IN", "timeout_ms": 1000})
        save(jobs, jobs.world()[:-1], "/incomplete")
        jobs.die("n1")
        jobs.change(hand_over={**about, "kind": "OFFER"})
        jobs.ring("HANDOVER")
        lines = applied(jobs, rendezvous={"hand_over": {**about, "kind": "SAVED", "location": "/new"}})
        assert locations(jobs) == ["/new"]
        return lines

    assert_bounded(work)


def test_a_report_that_may_take_slices_begins_an_entry():
    entries = []

    def propose(entry, **_):
        entries.append(entry)
        return SimpleNamespace(add_done_callback=lambda _: None)

    batcher = NodeReportBatcher(SimpleNamespace(propose=propose, at_next_turn=lambda _: None), lambda *_: b"")
    for first in (True, False, True):
        batcher.add(JOB, "a", SimpleNamespace(auth_info=None, body=b""), first=first)
    assert len(entries) == 1


def with_closed_jobs(names, keys=0):
    """Returns the jobs, and the lines of the longest slice of a Close."""
    jobs, lines = Jobs(settings(1, 1)), []
    for number in range(keys):
        jobs.log.apply(put=rpc.PutRequest(key=f"/raftkv/rendezvous/{names[0]}/config/{number}".encode(), value=b"1"))
    for name in names:
        request = jobs.join_request("a")
        request.job = name
        jobs.change(join=request)
        lines.append(applied(jobs, rendezvous={"close": {"job": name}}))
    return jobs, max(lines)


def drop(jobs):
    return {"term": 3, "timers": [timer._asdict() for timer in jobs.rendezvous.surplus()]}


@pytest.mark.slow
def test_closed_jobs_are_dropped_one_at_a_time_and_in_slices():
    def work(size):
        jobs, closing = with_closed_jobs([JOB, *map(str, range(size))], keys=8 * size)
        lines = max(closing, lines_of(jobs.rendezvous.surplus), applied(jobs, rendezvous_timeouts=drop(jobs)))
        assert (jobs.keys(), len(jobs.rendezvous.jobs)) == ({}, size)
        return lines

    assert_bounded(work)


def test_a_job_that_is_reopened_before_its_removal_stays():
    jobs, _ = with_closed_jobs([JOB, "b", "c", "d"])
    late = drop(jobs)
    jobs.change(reopen=pb.ReopenRequest(job=JOB))
    jobs.log.apply(rendezvous_timeouts=late)
    assert jobs.look().paused


def test_the_leader_has_the_oldest_closed_jobs_removed():
    async def scenario(cluster):
        replica = (await cluster.leader()).replica
        JobTimers(replica, replica.clock, asyncio.get_running_loop()).start()
        await asyncio.sleep(2)
        await replica.propose(command(lease_grant={"ID": 1, "TTL": 60}, proposer=0, proposal=0))
        for name in "abcde":
            join = {"job": name, "node": "a", "lease": 1, "settings": settings(1, 1)}
            for change in ({"join": join}, {"close": {"job": name}}):
                await replica.propose(command(rendezvous=change, proposer=0, proposal=0))
        await asyncio.sleep(1)
        assert list(replica.machine.rendezvous.jobs) == ["d", "e"]

    simulate(scenario, count=1)


@pytest.mark.parametrize(("section", "limit_ms"), [("STEP", 0), ("SAVING", 0), ("UNWATCHED", 1000)])
def test_the_check_for_hangs_skips_workers_without_a_time_limit(section, limit_ms, monkeypatch):
    heartbeats = JobHeartbeats(0.0)
    heartbeats.record(pb.HeartbeatRequest(node="a", step=1, section=section), 0.0)
    monkeypatch.delattr(JobHeartbeats, "_timeout_s")
    heartbeats.evaluate(settings(hang_timeout_ms=limit_ms), 100.0)
    assert not heartbeats.hung
