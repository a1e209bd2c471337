"""A real member refuses an elector and a cache for a moment."""

import pytest

from raftkv.client import BlockingClient, Diff


@pytest.fixture
def root(raftkv_node):
    with BlockingClient(raftkv_node.endpoints, timeout=30) as client:
        for name in ("root", "app"):
            client.user_add(name, "secret")
            client.role_add(name)
            client.user_grant_role(name, name)
        client.role_grant_permission("app", "readwrite", "app/", prefix=True)
        client.auth_enable()
    with BlockingClient(raftkv_node.endpoints, user="root", password="secret", timeout=30) as client:
        yield client


@pytest.mark.parametrize("cause", ["permission", "password"])
def test_an_elector_and_a_cache_notice_what_has_happened_during_a_refusal(cause, root, raftkv_node):
    with (
        BlockingClient(raftkv_node.endpoints, user="app", password="secret", timeout=30) as client,
        client.elector("app/leader", ttl=60) as elector,
        client.tree_cache("app/routes/") as cache,
        cache.diffs() as diffs,
    ):
        raftkv_node.wait_until(lambda: elector.is_leader)
        first = elector.leadership
        assert diffs.next(30) == Diff([], [], [])
        if cause == "permission":
            root.role_revoke_permission("app", "app/", prefix=True)
        else:
            root.user_change_password("app", "another")
        root.put("app/routes/a", "1")
        root.delete(first.key)
        raftkv_node.wait_until(lambda: cache.stale)
        root.role_grant_permission("app", "readwrite", "app/", prefix=True)
        root.user_change_password("app", "secret")
        assert first.lost.wait(30)
        assert [each.key for each in diffs.next(30).added] == [b"app/routes/a"]
        raftkv_node.wait_until(lambda: elector.is_leader and not cache.stale)
        assert dict(cache.items()) == {b"app/routes/a": b"1"}
