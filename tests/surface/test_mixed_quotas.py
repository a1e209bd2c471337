"""A queue at its quota while a cluster of the last release is upgraded, with a worker of that release."""

from contextlib import suppress

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import QuotaExceededError
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.releases import process_of, python

WORKER = """import sys
from raftkv.client import BlockingClient
from raftkv.errors import QuotaExceededError
with BlockingClient(sys.argv[1], timeout=60) as client:
    try:
        client.queue("q").get()
    except QuotaExceededError:
        print("refused")
"""


def test_claims_exceed_a_quota_once_the_last_member_is_upgraded(last_release, tmp_path):
    cluster = RaftkvCluster(tmp_path, size=3)
    new, _, old = cluster.nodes
    upgraded, old.process = old.process, process_of(last_release, cluster, old)
    with cluster, BlockingClient(new.endpoint, timeout=60) as client:
        queue = client.queue("q")
        queue.put_all(["a", "b", "c", "d"])
        client.quota_set("q/", max_keys=5)
        assert queue.get() == b"a"
        client.quota_set("q/", max_keys=1)
        with pytest.raises(QuotaExceededError):
            queue.get()
        with BlockingClient(old.endpoint, timeout=60) as at_old:
            assert at_old.queue("q").qsize() == 3

        def gets_next():
            with suppress(QuotaExceededError):
                return queue.get() == b"b"

        old.kill()
        old.process = upgraded
        old.start()
        cluster.wait_until(gets_next, "a claim is accepted")
        assert python(last_release, "-c", WORKER, new.endpoint) == "refused\n"  # it could lose the item of an interrupted `get`
        old.kill()
        assert queue.get() == b"c"
