"""Authentication on real nodes: over gRPC, through the gateway, on every node, and while it is being enabled."""

import asyncio
import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import aiohttp
import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from google.protobuf.message import Message

from raftkv.client import BlockingClient, Client
from raftkv.errors import (
    AuthFailedError,
    Code,
    InvalidAuthTokenError,
    PermissionDeniedError,
    UserEmptyError,
)
from raftkv.pb import election, lock, rpc, update
from raftkv.server.rpc.access_rules import ACCESS_RULES, AccessRule
from raftkv_chaos.rigs.calls import ROUTES, Failure
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster

OPTIONS = {"bcrypt-cost": "4"}
LOAD_WRITERS = 4
NAMED: dict[type[Message], Message] = {
    lock.LockRequest: lock.LockRequest(name=b"k"),
    lock.UnlockRequest: lock.UnlockRequest(key=b"k"),
    election.CampaignRequest: election.CampaignRequest(name=b"k"),
    election.LeaderRequest: election.LeaderRequest(name=b"k"),
    election.ProclaimRequest: election.ProclaimRequest(leader=election.LeaderKey(name=b"k", key=b"k", rev=1, lease=1)),
    election.ResignRequest: election.ResignRequest(leader=election.LeaderKey(name=b"k", key=b"k", rev=1, lease=1)),
    rpc.RangeRequest: rpc.RangeRequest(key=b"k"),
    rpc.PutRequest: rpc.PutRequest(key=b"k"),
    rpc.DeleteRangeRequest: rpc.DeleteRangeRequest(key=b"k"),
    rpc.TxnRequest: rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))]),
    update.UpdateRequest: update.UpdateRequest(changes=[update.Change(key=b"k")]),
    rpc.AuthUserGetRequest: rpc.AuthUserGetRequest(name="root"),
    rpc.AuthRoleGetRequest: rpc.AuthRoleGetRequest(role="root"),
}
"""Requests that need permissions for keys."""
HARMLESS = {rpc.LeaseRevokeRequest, rpc.LeaseTimeToLiveRequest}
"""A lease that does not exist has no keys, so no permission is missing."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    """Three nodes with authentication enabled and the users root, alice (may read and write /a/) and nobody."""
    with RaftkvCluster(tmp_path_factory.mktemp("auth"), size=3, options=OPTIONS) as nodes:
        with BlockingClient(nodes.endpoints, timeout=20) as client:
            set_up(client)
        yield nodes


def set_up(client: BlockingClient) -> None:
    client.role_add("a")
    client.role_grant_permission("a", "readwrite", "/a/", prefix=True)
    for user in ("root", "alice", "nobody"):
        client.user_add(user, f"{user}'s")
    client.user_grant_role("alice", "a")
    client.user_grant_role("root", "root")
    client.auth_enable()


def as_user(cluster: ServerCluster, user: str) -> BlockingClient:
    return BlockingClient(cluster.endpoints, user=user, password=f"{user}'s", timeout=20)


def token(cluster: ServerCluster, user: str) -> str:
    request = rpc.AuthenticateRequest(name=user, password=f"{user}'s")
    response: rpc.AuthenticateResponse = cluster.nodes[0].caller.ask(request)
    return response.token


def guarded_requests() -> list[Message]:
    return [NAMED.get(kind, kind()) for kind, route in ROUTES.items() if ACCESS_RULES[route.path] is not AccessRule.OPEN]


@pytest.mark.slow
def test_every_method_needs_authentication(cluster: ServerCluster) -> None:
    for request in guarded_requests():
        response = cluster.nodes[0].caller.call(request)
        assert response == Failure(Code.INVALID_ARGUMENT, UserEmptyError.text) or response.code is Code.UNIMPLEMENTED, request


def test_every_method_rejects_an_invalid_token(cluster: ServerCluster) -> None:
    for request in guarded_requests():
        response = cluster.nodes[0].caller.call(request, metadata={"token": "abcdefghijklmnop.3"})
        assert response == Failure(Code.UNAUTHENTICATED, InvalidAuthTokenError.text) or response.code is Code.UNIMPLEMENTED, (
            request
        )


def test_user_without_roles_may_only_do_what_every_user_may(cluster: ServerCluster) -> None:
    metadata = {"token": token(cluster, "nobody")}
    for request in guarded_requests():
        response = cluster.nodes[0].caller.call(request, metadata=metadata)
        path = ROUTES[type(request)].path
        if (ACCESS_RULES[path] is AccessRule.ANY_USER and not path.startswith("/etcdserverpb.Auth/")) or type(
            request
        ) in HARMLESS:
            continue
        assert isinstance(response, Failure), request
        assert response.code is Code.UNIMPLEMENTED or response.details == PermissionDeniedError.text, (request, response)


def test_token_of_one_node_is_good_on_all(cluster: ServerCluster) -> None:
    metadata = {"token": token(cluster, "alice")}
    for node in cluster.nodes:
        response = node.caller.call(rpc.PutRequest(key=b"/a/x"), metadata=metadata)
        assert isinstance(response, rpc.PutResponse)
        response = node.caller.call(rpc.RangeRequest(key=b"/a/x", serializable=True), metadata=metadata)
        assert isinstance(response, rpc.RangeResponse)


def test_client_authenticates_and_has_the_permissions_of_its_user(cluster: ServerCluster) -> None:
    with as_user(cluster, "alice") as alice:
        alice.put("/a/k", "v")
        assert alice.range("/a/", prefix=True).count >= 1
        for refused in (
            lambda: alice.put("/b", ""),
            lambda: alice.range("/", prefix=True),
            lambda: alice.compact(1),
            alice.users,
        ):
            with pytest.raises(PermissionDeniedError):
                refused()
        assert list(alice.user_get("alice").roles) == ["a"]
        assert len(alice.role_get("a").perm) == 1


def test_wrong_password_and_unknown_user_have_the_same_error(cluster: ServerCluster) -> None:
    for user, password in (("alice", "wrong"), ("mallory", "alice's")):
        with (
            BlockingClient(cluster.endpoints, user=user, password=password, timeout=20) as client,
            pytest.raises(AuthFailedError),
        ):
            client.get("/a/k")


def test_client_renews_a_token_that_was_revoked(cluster: ServerCluster) -> None:
    with as_user(cluster, "root") as root:
        root.user_add("bob", "bob's")
        root.user_grant_role("bob", "a")
        with as_user(cluster, "bob") as bob:
            bob.put("/a/bob", "1")
            root.user_change_password("bob", "bob's")  # the change revokes the tokens
            bob.put("/a/bob", "2")
            root.user_change_password("bob", "other")
            with pytest.raises(AuthFailedError):
                bob.put("/a/bob", "3")
        root.user_delete("bob")


async def test_watch_ends_with_its_users_permission(cluster: ServerCluster) -> None:
    async with (
        Client(cluster.endpoints, user="root", password="root's", timeout=20) as root,
        Client(cluster.endpoints, user="carol", password="c", timeout=20) as carol,
    ):
        await root.user_add("carol", "c")
        await root.user_grant_role("carol", "a")
        async with asyncio.timeout(20), carol.watch("/a/", prefix=True) as events:
            await root.role_add("unrelated")
            await root.put("/a/w", "1")
            event = await anext(aiter(events))
            assert event
            await root.user_revoke_role("carol", "a")
            with pytest.raises(PermissionDeniedError):
                async for _ in events:
                    pass
        with pytest.raises(PermissionDeniedError):
            async with carol.watch("/a/") as refused:
                await anext(aiter(refused))
        await root.user_delete("carol")
        await root.role_delete("unrelated")


def test_locks_need_permission_for_their_keys(cluster: ServerCluster) -> None:
    node, metadata = cluster.nodes[0].caller, {"token": token(cluster, "alice")}
    locked: lock.LockResponse = node.ask(lock.LockRequest(name=b"/a/lock"), metadata=metadata)
    node.ask(lock.UnlockRequest(key=locked.key), metadata=metadata)
    refused = node.call(lock.LockRequest(name=b"/b/lock"), metadata=metadata)
    assert isinstance(refused, Failure)
    assert refused.details == PermissionDeniedError.text


def test_recipes_need_permission_for_their_keys(cluster: ServerCluster) -> None:
    with as_user(cluster, "alice") as alice:
        with alice.lock("/a/mutex") as held:
            assert alice.verify(held.token)
        with alice.election("/a/leader").campaign("alice") as leadership:
            assert alice.verify(leadership.token)
        with pytest.raises(PermissionDeniedError), alice.lock("/b/mutex"):
            pass


def test_observing_ends_with_its_users_permission(cluster: ServerCluster) -> None:
    with as_user(cluster, "root") as root:
        root.user_add("erin", "erin's")
        root.user_grant_role("erin", "a")
        metadata = {"token": token(cluster, "erin")}
        campaign = election.CampaignRequest(name=b"/a/observed", value=b"v")
        won: election.CampaignResponse = cluster.nodes[0].caller.ask(campaign, metadata=metadata)
        with grpc.insecure_channel(cluster.endpoints[0]) as channel:
            observe: Any = channel.unary_stream("/v3electionpb.Election/Observe")
            request = election.LeaderRequest(name=b"/a/observed").SerializeToString()
            observing = observe(request, metadata=tuple(metadata.items()), timeout=20)
            assert election.LeaderResponse.FromString(next(observing)).kv.value == b"v"
            root.user_revoke_role("erin", "a")
            with pytest.raises(grpc.RpcError, match="permission denied"):
                next(observing)
        root.lease_revoke(won.leader.lease)
        root.user_delete("erin")


def test_any_user_renews_a_lease_without_keys_and_only_root_deactivates_alarms(cluster: ServerCluster) -> None:
    with as_user(cluster, "nobody") as nobody, as_user(cluster, "root") as root:
        with nobody.lease(10) as held:
            assert nobody.lease_time_to_live(held.id).TTL > 0
        assert not nobody.alarms().alarms
        raised = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE)
        cluster.nodes[0].caller.ask(raised, metadata={"token": token(cluster, "root")})
        with pytest.raises(PermissionDeniedError):
            nobody.alarm_disarm()
        assert len(root.alarm_disarm()) == 1


def test_renewing_and_listing_leases_needs_permission_for_their_keys(cluster: ServerCluster) -> None:
    node = cluster.nodes[0].caller
    alice, nobody = ({"token": token(cluster, user)} for user in ("alice", "nobody"))
    lease = node.ask(rpc.LeaseGrantRequest(TTL=60), metadata=alice).ID
    node.ask(rpc.PutRequest(key=b"/a/leased", lease=lease), metadata=alice)
    renewal = ("/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
    denied = Failure(Code.PERMISSION_DENIED, PermissionDeniedError.text)
    try:
        assert node.call_raw(*renewal, metadata=nobody) == denied
        assert node.call(rpc.LeaseLeasesRequest(), metadata=nobody) == denied
        assert rpc.LeaseKeepAliveResponse.FromString(node.call_raw(*renewal, metadata=alice)).TTL == 60
        assert lease in [each.ID for each in node.ask(rpc.LeaseLeasesRequest(), metadata=alice).leases]
    finally:
        node.ask(rpc.LeaseRevokeRequest(ID=lease), metadata=alice)


@pytest.mark.parametrize("change", ["user deleted", "password changed"])
async def test_watch_ends_with_its_users_identity(cluster: ServerCluster, change: str) -> None:
    async with (
        Client(cluster.endpoints, user="root", password="root's", timeout=20) as root,
        Client(cluster.endpoints, user=change, password="old", timeout=20) as user,
    ):
        await root.user_add(change, "old")
        await root.user_grant_role(change, "a")
        async with user.watch("/a/secret") as events:
            await (root.user_delete(change) if change == "user deleted" else root.user_change_password(change, "new"))
            await root.put("/a/secret", "1")
            with pytest.raises(AuthFailedError):
                await anext(aiter(events))


async def test_enabling_authentication_ends_the_watches_of_clients_without_a_user(start_cluster) -> None:
    endpoints = start_cluster(RaftkvCluster, options=OPTIONS).endpoints
    async with (
        Client(endpoints, timeout=20) as anonymous,
        Client(endpoints, user="root", password="root's", timeout=20) as root,
        anonymous.watch("k") as ended,
        root.watch("k") as continued,
    ):
        await root.user_add("root", "root's")
        await root.user_grant_role("root", "root")
        await root.auth_enable()
        await root.put("k", "secret")
        assert await anext(aiter(continued))
        with pytest.raises(UserEmptyError):
            await anext(aiter(ended))


def test_signed_tokens_work(tmp_path: Path) -> None:
    key = tmp_path / "key.pem"
    private = ec.generate_private_key(ec.SECP256R1())
    key.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    options = OPTIONS | {"auth-token": f"jwt,sign-method=ES256,priv-key={key},ttl=1m"}
    with RaftkvCluster(tmp_path / "signed", options=options) as signed:
        with BlockingClient(signed.endpoints, timeout=20) as client:
            set_up(client)
        with as_user(signed, "root") as root, as_user(signed, "alice") as alice:
            for round_ in range(3):
                alice.put("/a/x", str(round_))
                root.role_add(f"role{round_}")  # every change outdates the users' tokens
            with pytest.raises(PermissionDeniedError):
                alice.put("/b/x", "")
            assert token(signed, "alice").count(".") == 2


def test_gateway_accepts_tokens_with_and_without_bearer(cluster: ServerCluster) -> None:
    known = token(cluster, "alice")
    assert over_http(cluster, {}) == 400
    assert over_http(cluster, {"Authorization": "nonsense"}) == 401
    assert over_http(cluster, {"Authorization": known}) == 200
    assert over_http(cluster, {"Authorization": f"Bearer {known}"}) == 200


async def test_websocket_accepts_the_token_as_a_subprotocol(cluster: ServerCluster) -> None:
    known = await asyncio.to_thread(token, cluster, "alice")
    url = f"{cluster.nodes[0].client_url}/v3/watch"
    create = {"create_request": {"key": "L2Ev"}}  # /a/
    async with asyncio.timeout(10), aiohttp.ClientSession() as session:
        async with session.ws_connect(url, protocols=("Bearer", known)) as socket:
            assert socket.protocol == "Bearer"
            await socket.send_json(create)
            assert "canceled" not in (await socket.receive_json())["result"]
        async with session.ws_connect(url, protocols=("Bearer", "nonsense")) as socket:
            await socket.send_json(create)
            refused = await socket.receive_json()
            assert "invalid auth token" in json.dumps(refused)


def over_http(cluster: ServerCluster, headers: dict[str, str]) -> int:
    body = json.dumps({"key": "L2Ev"}).encode()  # /a/
    request = urllib.request.Request(f"{cluster.nodes[0].client_url}/v3/kv/range", body, headers)
    try:
        with urllib.request.urlopen(request, timeout=10) as response:
            status: int = response.status
            return status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_logs_and_data_have_no_password(cluster: ServerCluster) -> None:
    secret = "a-password-to-look-for"
    with as_user(cluster, "root") as root:
        root.user_add("dave", secret)
    with (
        BlockingClient(cluster.endpoints, user="dave", password=secret, timeout=20) as dave,
        pytest.raises(PermissionDeniedError),
    ):
        dave.get("/a/k")
    with (
        BlockingClient(cluster.endpoints, user="dave", password=secret + "!", timeout=20) as wrong,
        pytest.raises(AuthFailedError),
    ):
        wrong.get("/a/k")
    for node in cluster.nodes:
        files = [node.log, *(path for path in node.data.rglob("*") if path.is_file())]
        assert not [path for path in files if secret.encode() in path.read_bytes()]


# --- enabling authentication


@pytest.mark.slow
async def test_authentication_is_enabled_under_load_without_losing_writes(tmp_path: Path) -> None:
    """Clients with a user keep writing, even if the leader dies. Clients without a user are rejected."""
    with RaftkvCluster(tmp_path / "migrated", size=3, options=OPTIONS) as cluster:
        finished = asyncio.Event()
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            named = [tasks.create_task(keep_writing(cluster, number, finished)) for number in range(LOAD_WRITERS)]
            anonymous = tasks.create_task(write_until_refused(cluster))
            await asyncio.to_thread(migrate, cluster)
            assert isinstance(await anonymous, UserEmptyError)
            async with Client(cluster.endpoints, user="root", password="root's", timeout=20) as root:
                await kill_leader(cluster, root)
                await root.put("/b/after", "the leader's death")
                finished.set()
                counts = [await writer for writer in named]
                found = await root.range("/a/", prefix=True)
        assert [int(pair.value) for pair in found.kvs] == counts


async def kill_leader(cluster: ServerCluster, root: Client) -> None:
    leader = (await root.status()).leader
    for node in cluster.nodes:
        if (await root.status(node.endpoint)).header.member_id == leader:
            node.kill()


def migrate(cluster: ServerCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=20) as client:
        set_up(client)


async def keep_writing(cluster: ServerCluster, number: int, finished: asyncio.Event) -> int:
    """Counts up in a key of its own; each number is written once. The user exists from the start, or is added later."""
    acknowledged: list[int] = []
    async with Client(cluster.endpoints, user="alice", password="alice's", timeout=30) as client:
        while not finished.is_set():
            value = len(acknowledged) + 1
            response = await client.put(f"/a/{number}", str(value), prev_kv=True)
            assert response.prev_kv.value == (str(value - 1).encode() if acknowledged else b"")
            acknowledged.append(value)
    assert all(after == before + 1 for before, after in pairwise(acknowledged))
    return acknowledged[-1]


async def write_until_refused(cluster: ServerCluster) -> Exception:
    async with Client(cluster.endpoints, timeout=30) as client:
        while True:
            try:
                await client.put("/c/anonymous", "1")
            except UserEmptyError as error:
                return error
