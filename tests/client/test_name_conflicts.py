"""A lock and a read-write lock with one name, at real servers. tests/recipes/test_names.py has the rules."""

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import NameConflictError
from tests.client.targets import OPTIONS, TARGETS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("order", [1, -1])
async def test_the_later_kind_is_rejected(client, prefix, order):
    first, later = (client.lock(prefix + "data"), client.read_write_lock(prefix + "data").read())[::order]
    async with first:
        with pytest.raises(NameConflictError):
            await later.acquire()
    async with later:
        pass


@pytest.mark.parametrize("server", TARGETS)
def test_a_blocking_client_needs_only_the_permission_for_the_name_also_beside_data(server, tmp_path):
    with TARGETS[server](tmp_path, options=OPTIONS.get(server)) as cluster:
        with BlockingClient(cluster.endpoints, timeout=30) as root:
            for number in range(40):
                root.put(f"data/1/{number}", "")
            for name in ("root", "app"):
                root.user_add(name, "secret")
                root.role_add(name)
                root.user_grant_role(name, name)
            root.role_grant_permission("app", "readwrite", "data/", prefix=True)
            root.auth_enable()
        with BlockingClient(cluster.endpoints, user="app", password="secret", timeout=30) as client:
            both = client.lock("data"), client.read_write_lock("data").write()
            for first, later in (both, both[::-1]):
                with first, pytest.raises(NameConflictError):
                    later.acquire()
