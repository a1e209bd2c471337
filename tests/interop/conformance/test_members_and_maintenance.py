"""Requests of the Cluster and Maintenance services get the same responses as from etcd 3.5.1, above all the same errors.

These differences are intended: etcd accepts URLs without a port, with a query or with a user, and any URL in MemberUpdate, although the member
cannot be reached there. etcd 3.5.1 rejects HashKV at the compacted revision, which later versions accept; its Downgrade ENABLE times out; and its
MemberUpdate turns a learner into a voter.
"""

import pytest
from google.protobuf.message import Message

from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import shown

BAD_URLS: tuple[list[str], ...] = (
    [],
    ["x"],
    ["http://a"],
    ["ftp://a:1"],
    ["http://a:1/p"],
    ["http://a:1/"],
    ["http://a:x"],
    [""],
    ["http://a:1", "bad"],
)
VERSIONS = ("", "x", "3", "3.{0}", "3.{0}.0", "3.{0}.9", "3.{1}.0", "3.3.0", "v3.{0}.0", "3.{0}.0-rc", "4.{0}.0", "3.{0}.0.1")
"""Target versions of downgrades. {1} is the minor version of the cluster, {0} the one before it."""
VALIDATE, CANCEL = rpc.DowngradeRequest.VALIDATE, rpc.DowngradeRequest.CANCEL
UNKNOWN_ID = 77


class RecordedCluster:
    """A cluster and its responses so far, in which names replace ids and addresses."""

    def __init__(self, cluster: ServerCluster) -> None:
        self._caller: Caller = cluster.leader().caller
        self._may_drop = isinstance(cluster, EtcdCluster)
        """etcd drops a membership change without a response if the previous one is not applied yet. That happens in one of hundreds of
        runs.
        """
        self.minor = 5 if isinstance(cluster, EtcdCluster) else 6
        self.responses: list[str] = []
        members = self._caller.ask(rpc.MemberListRequest(linearizable=True)).members
        self._names: dict[int, str] = {member.ID: f"member {member.name}" for member in members}
        self.urls = {url: f"url of {member.name}" for member in members for url in (*member.peerURLs, *member.clientURLs)}

    def ask(self, request: Message) -> Message | Failure:
        response: Message | Failure = self._caller.call(request, timeout_s=20.0)
        if self._may_drop and isinstance(response, Failure) and response.code == Code.DEADLINE_EXCEEDED:
            response = self._caller.call(request, timeout_s=20.0)
        self.responses.append(f"{type(request).__name__} -> {self._normalized(response)}")
        return response

    def member(self, name: str) -> int:
        return next(identifier for identifier, known in self._names.items() if known == f"member {name}")

    def own_urls(self, name: str) -> list[str]:
        return sorted(url for url, known in self.urls.items() if known == f"url of {name}")

    def _normalized(self, response: Message | Failure) -> str:
        if isinstance(response, Failure):
            return shown(response)
        header = getattr(response, "header", None)
        if header is not None:
            header.ClearField("cluster_id")
            header.ClearField("member_id")
            header.ClearField("raft_term")
        for field in ("hash", "hash_revision"):
            if field in response.DESCRIPTOR.fields_by_name:
                response.ClearField(field)
        if isinstance(response, rpc.DowngradeResponse):
            response.version = response.version.replace(f"3.{self.minor}", "3.MINOR")
        if isinstance(response, rpc.MemberAddResponse):
            self._names.setdefault(response.member.ID, f"member {list(response.member.peerURLs)}")
        if hasattr(response, "members"):
            known = sorted(response.members, key=lambda member: self._names[member.ID])
            del response.members[:]
            response.members.extend(known)
        text = shown(response)
        for identifier, name in self._names.items():
            text = text.replace(str(identifier), name)
        for url, name in self.urls.items():
            text = text.replace(url, name)
        return text


def change_members(cluster: RecordedCluster) -> None:
    own = cluster.member("node1")
    for identifier in (own, UNKNOWN_ID, 0):
        cluster.ask(rpc.MemberRemoveRequest(ID=identifier))
        cluster.ask(rpc.MemberPromoteRequest(ID=identifier))
    cluster.ask(rpc.MemberUpdateRequest(ID=UNKNOWN_ID, peerURLs=["http://a:1"]))
    for urls in BAD_URLS:
        cluster.ask(rpc.MemberAddRequest(peerURLs=urls, isLearner=True))
    peer_urls = next(m.peerURLs for m in cluster.ask(rpc.MemberListRequest()).members)  # type: ignore[union-attr] # not a Failure
    cluster.ask(rpc.MemberAddRequest(peerURLs=peer_urls))
    cluster.ask(rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:2", "HTTP://localhost:1"], isLearner=True))
    cluster.ask(rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:3"], isLearner=True))
    learner = cluster.member("['http://127.0.0.1:2', 'http://localhost:1']")
    cluster.ask(rpc.MemberPromoteRequest(ID=learner))
    cluster.ask(rpc.MoveLeaderRequest(targetID=learner))
    cluster.ask(rpc.MemberUpdateRequest(ID=learner, peerURLs=peer_urls))
    cluster.ask(rpc.MemberListRequest(linearizable=True))
    for _ in range(2):
        cluster.ask(rpc.MemberRemoveRequest(ID=learner))
    cluster.ask(rpc.MemberPromoteRequest(ID=learner))
    for identifier in (own, UNKNOWN_ID):
        cluster.ask(rpc.MoveLeaderRequest(targetID=identifier))


def maintain(cluster: RecordedCluster) -> None:
    for version in VERSIONS:
        cluster.ask(rpc.DowngradeRequest(action=VALIDATE, version=version.format(cluster.minor - 1, cluster.minor)))
    cluster.ask(rpc.DowngradeRequest(action=rpc.DowngradeRequest.ENABLE, version="3.3.0"))
    cluster.ask(rpc.DowngradeRequest(action=CANCEL))
    cluster.ask(rpc.DowngradeRequest(action=9))  # type: ignore[arg-type] # no such action, on purpose
    cluster.ask(rpc.HashRequest())
    for revision in (0, 1, -1, 99):
        cluster.ask(rpc.HashKVRequest(revision=revision))
    for _ in range(5):
        cluster.ask(rpc.PutRequest(key=b"k", value=b"v"))
    cluster.ask(rpc.CompactionRequest(revision=4))
    for revision in (3, 0, 5):
        cluster.ask(rpc.HashKVRequest(revision=revision))
    cluster.ask(rpc.DefragmentRequest())


def test_a_single_member_responds_like_etcd(start_cluster: StartCluster) -> None:
    etcd = RecordedCluster(start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true"}))
    raftkv = RecordedCluster(start_cluster(RaftkvCluster))
    for scenario in (change_members, maintain):
        scenario(etcd)
        scenario(raftkv)
    assert raftkv.responses == etcd.responses


@pytest.fixture
def three(start_cluster: StartCluster) -> tuple[ServerCluster, ServerCluster]:
    etcd = start_cluster(EtcdCluster, size=3, options={"unsafe-no-fsync": "true"})
    return etcd, start_cluster(RaftkvCluster, size=3)


def test_leadership_moves_only_from_the_leader_to_a_voter(three: tuple[ServerCluster, ServerCluster]) -> None:
    for cluster in three:
        leader = cluster.leader()
        follower, other = (node for node in cluster.nodes if node is not leader)
        target = other.caller.ask(rpc.StatusRequest()).header.member_id
        rejected = follower.caller.call(rpc.MoveLeaderRequest(targetID=target))
        assert isinstance(rejected, Failure)
        assert rejected.details == "etcdserver: not leader"
        leader.caller.ask(rpc.MoveLeaderRequest(targetID=target))
        assert leader.caller.ask(rpc.StatusRequest()).leader == target


def test_no_member_can_be_added_while_one_is_down(three: tuple[ServerCluster, ServerCluster]) -> None:
    responses = []
    for cluster in three:
        leader = cluster.leader()
        dead = next(node for node in cluster.nodes if node is not leader)
        dead_id = dead.caller.ask(rpc.StatusRequest()).header.member_id
        dead.kill()
        other = next(node for node in cluster.nodes if node not in {leader, dead})
        responses.append(
            [
                other.caller.call(rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:1"])),
                other.caller.call(rpc.MemberRemoveRequest(ID=leader.caller.ask(rpc.StatusRequest()).header.member_id)),
                len(other.caller.ask(rpc.MemberRemoveRequest(ID=dead_id)).members),
            ]
        )
    assert responses[0] == responses[1]
