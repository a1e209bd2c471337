"""A job takes over the checkpoints that it had in another cluster."""

import pytest

from raftkv.errors import InvalidArgumentError
from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import JOB, Jobs, settings

SHARDS = [
    pb.CheckpointShard(rank=rank, worker=worker, node="x", location=f"/{rank}{worker}") for rank in (0, 1) for worker in (0, 1)
]


def adopt(jobs, step, shards=SHARDS):
    earlier = pb.Checkpoint(step=step, token=900, round=9, world_size=2, shards=shards)
    jobs.change(announce=pb.AnnounceRequest(job=JOB, node="a", earlier=earlier))


def recorded(jobs):
    store = jobs.rendezvous
    job = store.jobs[JOB]
    return [pb.Checkpoint(step=step, shards=store.shards(job, step)) for step in reversed(job.checkpoints.steps())]


def test_earlier_checkpoints_keep_their_shards_and_are_older_than_those_of_any_world():
    jobs = Jobs(settings(1, 1, keep_checkpoints=3))
    token = jobs.join("a").token
    for step in (300, 200, 100):
        adopt(jobs, step)
    for step in (50, 200):
        jobs.change(announce=pb.AnnounceRequest(job=JOB, node="a", token=token, step=step, location="/new"))
    adopt(jobs, 200)
    for each in (jobs, jobs.restarted()):
        assert [(one.step, len(one.shards)) for one in recorded(each)] == [(200, 1), (50, 1), (300, 4)]
        assert list(recorded(each)[-1].shards) == SHARDS


@pytest.mark.parametrize("shard", [None, {"rank": 1 << 30}, {"worker": 64}, {"location": "x" * 5000}])
def test_earlier_checkpoint_beyond_the_limits_is_rejected(shard):
    jobs = Jobs(settings(1, 1))
    jobs.join("a")
    with pytest.raises(InvalidArgumentError):
        adopt(jobs, 1, [pb.CheckpointShard(**shard)] if shard else [])
