"""A job is warned at its start if the records of its checkpoints can fill the quota."""

from types import SimpleNamespace

import pytest

from raftkv.pb.rendezvous import JobSettings
from raftkv.server.rpc.job_limits import limits_warning


@pytest.mark.parametrize(
    ("settings", "warns"),
    [({}, False), ({"keep_checkpoints": 1000}, True), ({"keep_checkpoints": 1000, "common_shards": True}, False)],
)
def test_the_kept_checkpoints_count_against_the_quota(settings, warns):
    job = SimpleNamespace(name="j", max_nodes=500, members={"a": SimpleNamespace(workers=8)}, settings=JobSettings(**settings))
    warning = limits_warning(job, members=3, max_connections=10_000, quota_bytes=2**30)
    assert ("lower keep_checkpoints" in warning, bool(warning)) == (warns, warns)
