"""A member that is new or lags does not know that authentication is enabled. It must not let a client without a user in."""

import asyncio
from unittest.mock import AsyncMock
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from raftkv.errors import Code, NotAllowedError, PermissionDeniedError, UnavailableError, UserEmptyError
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.rpc.metadata import DISCONNECT_GRACE
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.passwords import PasswordHasher
from raftkv.server.state.auth.store import AuthInfo
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate, until
from tests.harness.preloaded import PreloadedProcess
from tests.harness.raftkv import RaftkvCluster
from tests.server.replica.calls import add
from tests.server.state.auth.served import Served, change, lagging_member, set_up

ROOT = AuthInfo("root", 0)
NO_SPACE = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE)
ADMINISTRATION = {
    "Cluster/MemberRemove": rpc.MemberRemoveRequest(ID=1),
    "Cluster/MemberAdd": rpc.MemberAddRequest(peerURLs=["http://n9:1"]),
    "Cluster/MemberUpdate": rpc.MemberUpdateRequest(ID=1, peerURLs=["http://n9:1"]),
    "Maintenance/Alarm": NO_SPACE,
    "Maintenance/Downgrade": rpc.DowngradeRequest(action=rpc.DowngradeRequest.ENABLE, version="3.5"),
}
QUERIES = {
    "Cluster/MemberList": rpc.MemberListRequest(linearizable=True),
    "Lease/LeaseTimeToLive": rpc.LeaseTimeToLiveRequest(ID=7, keys=True),
}


def administered(node):
    machine = node.replica.machine
    return dict(machine.members), machine.membership, set(machine.alarms), machine.downgrade_target


@pytest.mark.interpreted
@pytest.mark.parametrize("name", [*ADMINISTRATION, *QUERIES])
def test_a_lagging_member_rejects_a_client_without_a_user(name):
    async def scenario(cluster):
        Leases(cluster)
        leader, lagging = await cluster.leader(), await lagging_member(cluster)
        await set_up(leader)
        before = administered(leader)
        assert not lagging.replica.machine.auth.enabled
        with pytest.raises(UserEmptyError):
            await Served(lagging).call(name, {**ADMINISTRATION, **QUERIES}[name])
        await cluster.agree()
        assert administered(leader) == administered(lagging) == before

    simulate(scenario)


@pytest.mark.parametrize("name", ADMINISTRATION)
@pytest.mark.parametrize("turns", [0, 6, 21])
def test_a_request_behind_the_loss_of_its_permission_changes_nothing(name, turns):
    """Whenever authentication is enabled during a request, the order of the two entries decides."""

    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await set_up(leader)
        await change(leader, ROOT, auth_disable=rpc.AuthDisableRequest())
        await asyncio.sleep(0.2)
        before, first = administered(leader), leader.replica.commit_index + 1
        request = asyncio.create_task(Served(follower).call(name, ADMINISTRATION[name]))  # noqa: TID251 (awaited below)
        for _ in range(turns):
            await asyncio.sleep(0)
        await change(leader, auth_enable=rpc.AuthEnableRequest())
        (outcome,) = await asyncio.gather(request, return_exceptions=True)
        await asyncio.sleep(0.2)
        (entry,) = leader.replica._components.log.entries(first, first + 1, 1)
        is_behind = not entry.kind and Command.FromString(entry.data).HasField("auth_enable")
        assert isinstance(outcome, UserEmptyError) == is_behind
        assert (administered(leader) == before) == is_behind

    simulate(scenario)


def test_only_root_changes_members_and_nodes_need_no_user():
    async def scenario(cluster):
        leader, served = await cluster.leader(), Served(await cluster.follower())
        await set_up(leader)
        with pytest.raises(PermissionDeniedError):
            await served.call("Cluster/MemberAdd", ADMINISTRATION["Cluster/MemberAdd"], "rw")
        added = await served.call("Cluster/MemberAdd", ADMINISTRATION["Cluster/MemberAdd"], "root")
        await served.call("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=added.member.ID), "root")
        await add(leader, 4)  # without a user, as a member of an earlier version forwards it
        await change(leader, alarm=NO_SPACE)
        assert list(leader.replica.members) == [1, 2, 3, 4]
        assert leader.replica.machine.alarms

    simulate(scenario)


@pytest.mark.interpreted
def test_a_lagging_member_does_not_end_a_lease_for_a_client_without_a_user():
    class Responses:
        def send(self, message):
            pass

    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await leases.grant(leader, 7, 60)
        lagging = await lagging_member(cluster)
        await set_up(leader)
        path = "/etcdserverpb.Lease/LeaseKeepAlive"
        stream = Served(lagging).methods[path].handler(None, Call(path, {DISCONNECT_GRACE: "0"}, response_stream=Responses()))
        stream.take(rpc.LeaseKeepAliveRequest(ID=7))
        await asyncio.sleep(0.1)
        stream.connection_lost()
        await asyncio.sleep(3)
        assert leases.has(leader, 7)

    simulate(scenario)


def test_a_member_without_state_serves_nothing_and_then_requires_a_user():
    async def scenario(cluster):
        leader = await cluster.leader()
        await set_up(leader)
        await add(leader, 4)
        new = cluster.add(4)
        cluster.network.isolate(4)
        served = Served(new)
        for path, method in served.methods.items():
            if not path.startswith("/grpc."):
                with pytest.raises(UnavailableError, match="has not received the cluster's state"):
                    await served.call(path, method.request())
        asyncio.get_running_loop().call_later(0.1, cluster.network.heal)
        with pytest.raises(NotAllowedError):
            await served.call("KV/Range", rpc.RangeRequest(key=b"k", serializable=True))
        await until(lambda: new.replica.is_voter)

    simulate(scenario)


@pytest.mark.interpreted
def test_a_learner_issues_the_token_that_its_status_requires(monkeypatch):
    monkeypatch.setattr(PasswordHasher, "matches", AsyncMock(return_value=True))  # its threads do not run in virtual time

    async def scenario(cluster):
        leader = await cluster.leader()
        await set_up(leader)
        await add(leader, 4, learner=True)
        served = Served(cluster.add(4))
        await cluster.agree()
        issued = await served.call("Auth/Authenticate", rpc.AuthenticateRequest(name="rw", password="secret"))
        path = "/etcdserverpb.Maintenance/Status"
        assert (await served.methods[path].handler(rpc.StatusRequest(), Call(path, {"token": issued.token}))).isLearner

    simulate(scenario)


@pytest.mark.slow
def test_a_process_without_state_serves_nothing_on_grpc_gateway_and_dashboard(tmp_path):
    def fetch(path, data=None):
        try:
            with build_opener(ProxyHandler({})).open(f"http://{new.endpoint}{path}", data, timeout=30) as response:
                return response.status, False
        except HTTPError as error:
            with error:
                return error.code, failure.details in error.read().decode()

    with RaftkvCluster(tmp_path, size=1) as cluster:
        new, elsewhere = cluster._node(2, tmp_path), cluster._node(3, tmp_path)
        elsewhere.caller.close()
        cluster.nodes[0].caller.ask(rpc.MemberAddRequest(peerURLs=[new.peer_url]))
        cluster.nodes = [*cluster.nodes, new]
        # The leader cannot reach it, so it gets no snapshot.
        flags = ["--initial-cluster-state=existing", f"--listen-peer-urls={elsewhere.peer_url}"]
        new.process = PreloadedProcess(new.name, [*cluster._command(new), *flags], log=new.log)
        new.start()
        failure = new.caller.call(rpc.RangeRequest(key=b"k", serializable=True), timeout_s=60)
        assert failure == (Code.UNAVAILABLE, "raftkv: this member is new and has not received the cluster's state yet")
        assert fetch("/v3/watch", b'{"create_request": {"key": "aw=="}}') == (503, True)
        assert fetch("/ui/api/keys") == (503, True)
        assert fetch("/livez")[0] == 200
