"""Reports for several workers and nodes, common shards, and deletions in slices."""

import random
from collections.abc import Generator

import pytest

from raftkv.errors import InvalidArgumentError, RequestError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs import checkpoints, common_shards, history, retention, writer
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.engine import Table
from raftkv.server.stragglers.job import JobHeartbeats
from tests.campaigns import campaign
from tests.server.state.jobs.jobs import JOB, announcement, formed, next_round, settings, shards


def announce(jobs, groups, **fields):
    try:
        for first, *others in groups:
            jobs.change(announce=announcement(jobs, worker=first, others=others, **fields))
    except RequestError as error:
        return str(error)


def report(jobs, sequence, *requests):
    each = [pb.NodeReportRequest(change={"announce": request}, incarnation="1", sequence=sequence) for request in requests]
    result = jobs.log.apply(node_reports=pb.NodeReports(job=JOB, each=each)).response
    return {rejection.position: rejection.code for rejection in result.rejections}


def sweep(jobs):
    """Lets one timer expire. Returns its result, or None if none is running."""
    prefix = min(jobs.rendezvous.jobs[JOB].checkpoints.dropped, default=None)
    return prefix and jobs.ring("SWEEP", subject=prefix)


@pytest.mark.parametrize("seed", range(campaign(3, 200)))
def test_clients_see_the_checkpoints_that_one_row_for_each_shard_gives(seed, monkeypatch):
    monkeypatch.setattr(checkpoints, "MAX_LISTED_SHARDS", 2)
    monkeypatch.setattr(checkpoints, "SWEPT_SHARDS", 1)
    monkeypatch.setattr(common_shards, "GROUP_RANKS", 2)
    rng, seen = random.Random(seed), 0
    old, new, restless = (formed(3, common=common, keep_checkpoints=2) for common in (False, True, True))

    for _ in range(120):
        drawn, step, count = rng.random(), rng.randrange(3), rng.choice((*[2] * 20, 0, 3))
        if drawn < 0.03:
            for jobs in (old, new, restless):
                next_round(jobs)
        elif drawn < 0.1:
            for jobs in (old, new, restless):
                jobs.change(discard=pb.DiscardRequest(job=JOB, step=step))
        elif drawn < 0.2:
            sweep(old), sweep(new), sweep(restless)
        else:
            workers = rng.sample(range(count or 1), rng.randint(1, count or 1))
            fields = {"node": f"n{rng.randrange(3)}", "step": step, "workers": count, "data": rng.choice("aaaab")}
            for group in [workers] if rng.random() < 0.7 else [[each] for each in workers]:
                # Without `others`, the first worker may complete a checkpoint before the second one replaces its shard.
                partial = old.rendezvous.jobs[JOB].checkpoints.being_written.get(step)
                known = partial.workers.get(int(fields["node"][1]), ()) if partial else ()
                alone = [[each] for each in sorted(group, key=lambda each: each not in known)]
                assert (
                    announce(old, alone, **fields) == announce(new, [group], **fields) == announce(restless, [group], **fields)
                )
        restless = restless.restarted()
        rank = rng.choice((None, None, 0, 2, 3))
        assert shards(old, rank) == shards(new, rank)
        seen += len(shards(old))
    assert seen
    assert restless.log.rows() == new.log.rows()


def test_a_checkpoint_in_one_folder_stores_few_bytes_at_any_size():
    def stored(size):
        jobs = formed(size)
        before = jobs.log.machine.store.size_in_use, len(jobs.log.rows()[Table.STATE])
        assert not report(jobs, 1, *[announcement(jobs, node) for node in jobs.world()])
        assert len(shards(jobs)[1]) == 8 * size
        return jobs.log.machine.store.size_in_use - before[0], len(jobs.log.rows()[Table.STATE]) - before[1]

    assert max(stored(5), stored(300)) < (1500, 0)
    assert stored(70)[1] == 2


def test_by_default_a_large_job_has_a_key_for_each_shard():
    old, new = formed(5, common=False), formed(5, common=False)
    for node in old.world():
        assert not announce(old, [[worker] for worker in range(8)], node=node)
        assert not report(new, 1, announcement(new, node))
        assert new.keys() == old.keys()
    assert len(shards(new)[1]) == 40


def test_a_job_with_common_shards_rejects_a_node_without_them():
    jobs = formed(1).restarted()
    jobs.settings = settings(1, 1)
    with pytest.raises(InvalidArgumentError, match="common_shards is True, not False"):
        jobs.join("other")


def test_a_common_shard_keeps_the_names_of_its_world():
    jobs = formed(5)
    report(jobs, 1, *[announcement(jobs, node) for node in jobs.world()])
    for _ in range(history.MAX_WORLDS + 1):
        next_round(jobs)
    assert [shard.node for shard in shards(jobs.restarted(), 4)[1]] == ["n4"] * 8
    jobs.change(discard=pb.DiscardRequest(job=JOB, step=1))
    assert "rounds/00000001" not in jobs.keys()  # noqa: SIM118


def test_a_late_copy_of_a_report_does_not_bring_a_discarded_checkpoint_back():
    jobs = formed(1)
    report(jobs, 1, announcement(jobs, "n0"))
    jobs.change(discard=pb.DiscardRequest(job=JOB, step=1))
    jobs = jobs.restarted()
    assert not report(jobs, 1, announcement(jobs, "n0"))
    assert not shards(jobs)


def test_a_rejected_report_does_not_affect_the_others_of_its_entry():
    jobs = formed(1)
    faults = [{"token": 1}, {"job": "other"}, {"others": [8]}, {}]
    rejected = report(jobs, 1, *[announcement(jobs, "n0", **fault) for fault in faults])
    assert rejected == {0: RoundOverError.code, 1: InvalidArgumentError.code, 2: InvalidArgumentError.code}
    assert len(shards(jobs)[1]) == 8


def test_no_entry_deletes_more_than_a_slice_of_a_dropped_checkpoint(monkeypatch):
    monkeypatch.setattr(checkpoints, "SWEPT_SHARDS", 10)
    jobs = formed(8)
    report(jobs, 1, *[announcement(jobs, node, location=node) for node in jobs.world()])
    assert sum(key.startswith("shards") for key in jobs.keys()) == 64  # noqa: SIM118
    result = jobs.log.apply(rendezvous=pb.JobChange(discard={"job": JOB, "step": 1}))
    while result:
        assert len(result.events) <= 11
        result = sweep(jobs := jobs.restarted())
    assert not [key for key in jobs.keys() if key.startswith("shards")]  # noqa: SIM118


def test_a_job_is_evicted_in_slices(monkeypatch):
    for module in (retention, writer):
        monkeypatch.setattr(module, "SLICE_ROWS", 4)
    jobs = formed(4)
    report(jobs, 1, *[announcement(jobs, node) for node in jobs.world()])
    jobs.change(close=pb.CloseRequest(job=JOB))
    jobs.die(*jobs.leases)
    jobs.set_rules(max_jobs=1)
    join = jobs.join_request("a")
    join.job = "new"
    work = jobs.rendezvous.apply(pb.JobChange(join=join))
    assert isinstance(work, Generator)
    for _ in range(6):
        next(work)
    assert len(shards(jobs)[1]) == 32
    finish(work)
    assert (list(jobs.rendezvous.jobs), jobs.keys()) == (["new"], {})


@pytest.mark.slow
def test_the_interval_of_heartbeats_follows_the_nodes():
    heartbeats = JobHeartbeats(0.0)
    for number in range(20_000):
        response = heartbeats.record(pb.HeartbeatRequest(node=str(number // 2), worker=number % 2), 0.0, relayed=True)
    assert response.again_ms == 5000


def test_a_heartbeat_from_a_stalled_agent_does_not_undo_the_last_one():
    heartbeats = JobHeartbeats(0.0)
    heartbeats.record(pb.HeartbeatRequest(step=2, section=pb.UNWATCHED, sent_at_us=2), 0.0)
    heartbeats.record(pb.HeartbeatRequest(step=1, sent_at_us=1), 1.0, relayed=True)
    heartbeats.evaluate(pb.JobSettings(hang_timeout_ms=3000), 60.0)
    assert not heartbeats.hung
