"""The command `claim`: which transactions may exceed a quota, how far, and when a member proposes it."""

import asyncio

import pytest

from raftkv.errors import QuotaExceededError
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.pb.quota import Quota, RemoveQuotaRequest, SetQuotaRequest
from raftkv.recipes.requests import changed_at, created_at, delete, get, nested, one, put, txn
from raftkv.server.replica import known_commands
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.rpc.kv import KVService, Limits
from raftkv.server.rpc.method import Call
from raftkv.server.state.command import LEASE_GRANT, SET_QUOTA, body
from raftkv.server.state.quotas.tenant_quotas import CLAIM_FACTOR
from raftkv.server.storage.engine import Table
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.commands import Machine
from tests.server.state.quotas.tenants import limit, used

LEASE, ITEM, CLAIM = 7, b"/a/items/1", b"/a/claims/1"


def claim(revision, name=b"1"):
    item, key = b"/a/items/" + name, b"/a/claims/" + name
    again = rpc.RequestOp(request_put=rpc.PutRequest(key=item, ignore_value=True, prev_kv=True))
    return txn([created_at(key, 0), changed_at(item, revision)], [put(key, b"w-1", LEASE), again], [get(one(key))])


def full(**limits):
    """A machine with one item, written at revision 2."""
    machine = Machine()
    machine.apply(lease_grant=rpc.LeaseGrantRequest(ID=LEASE, TTL=9))
    machine.apply(txn=txn([], [put(ITEM, b"work")]))
    limit(machine, **(limits or {"max_keys": 1}))
    return machine


def test_a_claim_exceeds_the_quota_and_is_counted_and_the_next_write_does_not():
    machine = full()
    assert isinstance(machine.apply(txn=claim(2)).error, QuotaExceededError)  # as in 0.9
    assert machine.apply(claim=claim(2)).response.succeeded
    assert used(machine) == (len(ITEM + b"work" + CLAIM + b"w-1"), 2)
    assert isinstance(machine.apply(txn=txn([], [put(b"/a/more", b"")])).error, QuotaExceededError)
    assert not machine.apply(claim=claim(3)).response.succeeded
    machine.apply(lease_revoke=rpc.LeaseRevokeRequest(ID=LEASE))
    assert used(machine)[1] == 1


@pytest.mark.parametrize(
    "change",
    [
        lambda request: request.success.append(put(b"/a/more", b"")),
        lambda request: request.success.append(nested(txn([], [put(b"/a/more", b"")]))),
        lambda request: request.failure.append(put(b"/a/more", b"")),
        lambda request: request.success[0].CopyFrom(put(CLAIM, b"w-1")),
        lambda request: request.success[0].CopyFrom(put(CLAIM, b"w" * 33, LEASE)),
        lambda request: request.success[0].CopyFrom(put(b"/a/claims/2", b"w-1", LEASE)),
        lambda request: request.success[1].CopyFrom(put(ITEM, b"larger work")),
        lambda request: request.compare[0].CopyFrom(created_at(b"other", 0)),
        lambda request: request.compare[1].CopyFrom(changed_at(b"other", 0)),
        lambda request: request.compare.pop(),
        lambda request: request.success[0].CopyFrom(put(CLAIM, b"694d", LEASE)),
    ],
    ids=[
        "put",
        "nested",
        "failure",
        "no lease",
        "long",
        "other name",
        "new value",
        "not absent",
        "no item",
        "one compare",
        "0.9",
    ],
)
def test_any_other_transaction_stays_limited(change):
    request = claim(2)
    change(request)
    assert isinstance(full().apply(claim=request).error, QuotaExceededError)


def test_a_claim_needs_an_item():
    machine = full()
    assert machine.apply(claim=claim(0, b"2")).error is not None
    assert used(machine)[1] == 1


@pytest.mark.parametrize("limits", [{"max_keys": 1}, {"max_bytes": 14}])
def test_exchanging_claims_for_other_keys_ends_at_a_multiple_of_the_quota(limits):
    machine, revision = full(**limits), 2
    for number in range(9):
        if (outcome := machine.apply(claim=claim(revision))).error is not None:
            break
        revision = outcome.response.header.revision
        assert machine.apply(txn=txn([], [delete(CLAIM), put(b"/a/others/%d" % number, b"w-1")])).error is None
        machine = machine.restarted()
    assert isinstance(outcome.error, QuotaExceededError)
    assert used(machine) == (CLAIM_FACTOR * 14, CLAIM_FACTOR)
    limit(machine, **limits)
    assert machine.apply(claim=claim(revision)).error is None
    machine.apply(remove_quota=RemoveQuotaRequest(prefix=b"/a/"))
    assert [row for row in machine.rows()[Table.STATE] if row.startswith(b"quota")] == [b"quota_claimed"]


def test_items_of_a_producer_that_the_quota_does_not_limit_can_be_claimed():
    machine = full(role="workers", max_keys=1)
    for name in ("root", "workers"):
        machine.apply(user_add=rpc.AuthUserAddRequest(name=name, options={"no_password": True}))
        machine.apply(role_add=rpc.AuthRoleAddRequest(name=name))
        machine.apply(user_grant_role=rpc.AuthUserGrantRoleRequest(user=name, role=name))
    grant = {"key": b"/", "range_end": b"0", "permType": "READWRITE"}
    machine.apply(role_grant_permission=rpc.AuthRoleGrantPermissionRequest(name="workers", perm=grant))
    machine.apply(auth_enable=rpc.AuthEnableRequest())

    def apply(user, **command):
        return machine.apply(user=user, auth_revision=machine.machine.auth.revision, **command)

    assert isinstance(apply("workers", txn=claim(2)).error, QuotaExceededError)
    assert apply("workers", claim=claim(2)).error is None
    assert apply("root", txn=txn([], [put(b"/a/items/%d" % number, b"") for number in range(2, 20)])).error is None
    assert apply("workers", claim=claim(4, b"2")).response.succeeded


@pytest.mark.parametrize(("first", "retry"), [("claim", "txn"), ("txn", "claim"), ("claim", "claim")])
@pytest.mark.parametrize("rival", [None, b"x" * 100_000], ids=["free", "response too large to record"])
def test_a_retry_gets_the_first_response_with_either_command(first, retry, rival):
    machine = full(max_keys=2)
    if rival:
        machine.apply(txn=txn([], [put(CLAIM, rival)]))
    response = machine.apply(request_id=(b"c", 1), **{first: claim(2)}).build_response()
    assert response.succeeded == (rival is None)
    assert machine.apply(request_id=(b"c", 1), **{retry: claim(2)}).build_response() == response


async def claims(node, name):
    """Whether a member's KV service accepts a claim."""
    key = b"/a/items/" + name
    request = claim((await node.replica.read(lambda: node.replica.store.range(one(key)))).kvs[0].mod_revision, name)
    service = KVService(node.replica, BackendQuota(None, lambda: 0, lambda: None), Limits(), None)
    try:
        await service.txn(request, Call("", body=request.SerializeToString()))
    except QuotaExceededError:
        return False
    return True


async def prepared(cluster, **limits):
    leader = await cluster.leader()
    await leader.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=LEASE, TTL=999).SerializeToString()))
    for name in "12":
        await leader.put(f"/a/items/{name}", "work")
    await leader.replica.propose(body(SET_QUOTA, SetQuotaRequest(quota=Quota(**limits)).SerializeToString()))
    await asyncio.sleep(5)
    return leader, await cluster.follower()


def test_the_first_claim_waits_for_all_members_and_later_ones_outlast_the_loss_of_one(monkeypatch):
    async def scenario(cluster):
        leader, follower = await prepared(cluster, prefix=b"/a/", max_keys=2)
        with monkeypatch.context() as older:
            older.setattr(known_commands, "NEWEST", Command.CLAIM_FIELD_NUMBER - 1)
            follower.restart()
            await asyncio.sleep(5)
        assert not await claims(leader, b"1")
        follower.crash()
        await asyncio.sleep(5)
        assert not await claims(leader, b"1")
        follower.start()
        await asyncio.sleep(5)
        assert await claims(leader, b"1")
        follower.crash()
        leader.restart()
        await asyncio.sleep(10)
        assert await claims(leader, b"2")

    simulate(scenario)


@pytest.mark.parametrize("limits", [{"prefix": b"/b/", "max_keys": 0}, {"prefix": b"/a/", "max_watches": 1}])
def test_a_claim_under_no_limit_of_size_is_an_ordinary_transaction(limits):
    async def scenario(cluster):
        leader, _ = await prepared(cluster, **limits)
        assert await claims(leader, b"1")
        assert not leader.replica.machine.quotas.has_claimed

    simulate(scenario)
