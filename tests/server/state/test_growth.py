"""Entries whose cost once grew with the size of a table."""

from raftkv.pb import rpc
from raftkv.recipes.requests import get, put, txn
from raftkv.recipes.waiters import FRONT, Waiters
from raftkv.server.state.auth.store import AuthStore
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.requests import new_store, run
from tests.growth import assert_linear


def test_a_client_begins_to_wait_for_a_lock_without_reading_all_waiters():
    def enter(count):
        store = new_store(Overlay(MemoryEngine()))
        for number in range(count):
            run(store, txn([], [put(b"lock/%x" % number, b"", 0), get(Waiters(b"lock/").oldest(FRONT))]))

    assert_linear(enter, 30)


def test_a_role_is_deleted_without_reading_all_users():
    def delete_roles(count):
        auth, names = AuthStore(Overlay(MemoryEngine()), lambda _: ()), [str(number) for number in range(count)]
        for name in names:
            auth.user_add(rpc.AuthUserAddRequest(name=name))
            auth.role_add(rpc.AuthRoleAddRequest(name=name))
            auth.user_grant_role(rpc.AuthUserGrantRoleRequest(user=name, role=name))
        auth.load()
        auth.user_delete(rpc.AuthUserDeleteRequest(name="0"))
        auth.user_revoke_role(rpc.AuthUserRevokeRoleRequest(name="1", role="1"))
        for name in names:
            finish(auth.delete_role(rpc.AuthRoleDeleteRequest(role=name)))
        assert not any(user.roles for user in auth.users.values())

    assert_linear(delete_roles, 30)
