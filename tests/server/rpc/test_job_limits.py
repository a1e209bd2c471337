"""A job is warned at its start if the records of its checkpoints can fill the quota."""

import pytest

from raftkv.server.rpc.job_limits import limits_warning
from tests.server.state.jobs import jobs


@pytest.mark.parametrize(
    ("settings", "warns"),
    [({}, False), ({"keep_checkpoints": 1000}, True), ({"keep_checkpoints": 1000, "common_shards": True}, False)],
)
def test_the_kept_checkpoints_count_against_the_quota(settings, warns):
    store = jobs.Jobs(jobs.settings(500, 500, **settings))
    store.join("a", local_world_size=8)
    job = store.rendezvous.jobs[jobs.JOB]
    warning = limits_warning(job, members=3, max_connections=10_000, quota_bytes=2**30)
    assert ("lower keep_checkpoints" in warning, bool(warning)) == (warns, warns)
