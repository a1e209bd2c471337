"""A node that was away finds a member whose peer URL has changed, and checks certificates against the newest URL only."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from raftkv import __version__
from raftkv._cluster.tls import ClientTLS, ServerTLS, TLSSettings
from raftkv.pb import rpc
from raftkv.server.peer.greeting import LocalNode
from raftkv.server.peer.tcp import TcpTransport
from raftkv.server.raft.messages import Heartbeat
from tests.harness.certificates import Authority
from tests.harness.preloaded import PreloadedProcess
from tests.harness.raftkv import RaftkvCluster
from tests.server.peer.nodes import Inbox, exchange

OLD_URL = "https://127.0.0.2:1"
"""Not a host of the usual certificates."""


class Member:
    def __init__(self, node_id, tasks, authority, applied_index, **certificate):
        pair = authority.issue(f"n{node_id}", **certificate)
        tls = TLSSettings(cert_file=pair.cert, key_file=pair.key, trusted_ca_file=authority.cert, client_cert_auth=True)
        self.node_id, self.inbox, self.applied_index = node_id, Inbox(), applied_index
        self.peers = TcpTransport(
            LocalNode(99, node_id, __version__),
            tasks,
            server_tls=ServerTLS(tls),
            client_tls=ClientTLS(tls),
            applied_index=lambda: self.applied_index,
        )

    def know(self, urls):
        self.inbox.know(urls)
        self.peers.set_members(urls)


@asynccontextmanager
async def three(tmp_path, applied_indexes):
    authority = Authority(tmp_path, "ca")
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(60):
        members = [Member(number, tasks, authority, index) for number, index in enumerate(applied_indexes, 1)]
        urls = {}
        for member in members:
            urls[member.node_id] = f"https://127.0.0.1:{await member.peers.listen('127.0.0.1', 0, member.inbox, secure=True)}"
        try:
            yield members, urls
        finally:
            for member in members:
                await member.peers.close()


async def until_logged(logs, text):
    while text not in str(logs):  # noqa: ASYNC110 (a line of the log)
        await asyncio.sleep(0.01)


async def test_a_member_on_another_host_is_accepted_when_a_newer_member_confirms_it(tmp_path):
    async with three(tmp_path, (5, 9, 9)) as ((away, moved, other), urls):
        away.know(urls | {2: OLD_URL})
        moved.know(urls)
        other.know(urls)
        await exchange(moved, away)
        await exchange(away, moved)


async def test_an_earlier_host_stays_rejected_whatever_lagging_members_know(tmp_path):
    async with three(tmp_path, (9, 5, 5)) as ((current, stale, lagging), urls):
        with capture_logs() as logs:
            current.know(urls | {2: OLD_URL})
            stale.know(urls)
            lagging.know(urls)
            await until_logged(logs, "not for member 2")
        assert await current.peers._admission._fetch_members(urls[3])
        stale.peers.send([Heartbeat(2, 1, 1, 0)])
        with capture_logs() as logs:
            current.peers.log_throttle._logged_at.clear()
            await until_logged(logs, "not for member 2")
        assert current.inbox.messages.empty()


async def test_a_member_that_connects_and_cannot_be_reached_is_logged(tmp_path):
    async with three(tmp_path, (5, 5, 5)) as ((node, moved, _), urls):
        with capture_logs() as logs:
            node.know({1: urls[1], 2: "https://127.0.0.1:1"})
            moved.know({1: urls[1], 2: urls[2]})
            await until_logged(logs, "cannot be reached at its peer URL")


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_a_member_that_returns_follows_a_leader_whose_url_has_changed(tmp_path):
    with RaftkvCluster(tmp_path, size=3) as cluster:
        away, moved, other = cluster.nodes
        moved_id, elsewhere = moved.status().header.member_id, cluster._node(4, tmp_path)
        elsewhere.caller.close()
        away.process.terminate()
        other.caller.ask(rpc.PutRequest(key=b"k"), timeout_s=60)
        other.caller.ask(rpc.MemberUpdateRequest(ID=moved_id, peerURLs=[elsewhere.peer_url]))
        moved.process.terminate()
        moved.peer_url = elsewhere.peer_url
        moved.process = PreloadedProcess(moved.name, cluster._command(moved), log=moved.log)
        moved.start()
        cluster.wait_ready([moved, other])
        cluster.leader().caller.ask(rpc.MoveLeaderRequest(targetID=moved_id))
        away.start()
        cluster.wait_ready([away])
        assert away.caller.ask(rpc.RangeRequest(key=b"k")).count == 1
        assert away.status().leader == moved_id
