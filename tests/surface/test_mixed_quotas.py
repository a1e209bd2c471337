"""A queue at its quota while a cluster of the last release is upgraded, with a worker of that release."""

from contextlib import suppress

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import QuotaExceededError, RecipeError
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
        with pytest.raises(RecipeError):
            queue.get()
        with queue.take() as job:
            assert job.value == b"a"
        client.quota_set("q/", max_keys=1)
        with pytest.raises(QuotaExceededError):
            queue.claim()
        with BlockingClient(old.endpoint, timeout=60) as at_old:
            assert at_old.queue("q").qsize() == 3

        def gets_next():
            with suppress(QuotaExceededError, RecipeError):
                return queue.get() == b"b"

        old.kill()
        old.process = upgraded
        old.start()
        cluster.wait_until(gets_next, "a claim is accepted")
        assert python(last_release, "-c", WORKER, new.endpoint) == "refused\n"  # it could lose the item of an interrupted `get`
        old.kill()
        assert queue.get() == b"c"


def test_get_refuses_wherever_a_quota_that_its_user_cannot_read_may_reject_a_return(last_release, tmp_path):
    cluster = RaftkvCluster(tmp_path, size=3, options={"bcrypt-cost": "4"})
    new, _, old = cluster.nodes
    old.process = process_of(last_release, cluster, old)
    with cluster, BlockingClient(cluster.endpoints, user="root", password="secret", timeout=60) as root:
        for name in ("root", "worker"):
            root.role_add(name)
            root.user_add(name, "secret")
            root.user_grant_role(name, name)
        for name in ("team/q", "free/q"):
            root.role_grant_permission("worker", "readwrite", f"{name}/", prefix=True)
            root.queue(name).put_all(["a"] * 4)
        root.quota_set("team/", max_keys=100)
        root.auth_enable()

        def is_served(member, user, name):
            with BlockingClient(member.endpoint, user=user, password="secret", timeout=60) as client, suppress(RecipeError):
                return client.queue(name).get(0) == b"a"
            return False

        cases = [(member, user) for member in (new, old) for user in ("root", "worker")]
        assert [is_served(*case, "team/q") for case in cases] == [False] * 4
        assert [is_served(*case, "free/q") for case in cases] == [True, True, True, False]
