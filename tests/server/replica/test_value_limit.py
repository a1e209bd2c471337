"""No value grows so large that a backup cannot be read or a new member cannot be brought up."""

from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import InvalidArgumentError, RequestTooLargeError
from raftkv.pb import rpc
from raftkv.pb.command import ChangeMember
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.peer.framing import MAX_FRAME_BYTES
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.replica.backup.restore import RestoredMember, restore_file
from raftkv.server.reply import Reply
from raftkv.server.rpc.kv import Limits
from raftkv.server.rpc.method import Call
from raftkv.server.rpc.updates import UpdatesService, check_update
from raftkv.server.state.command import CHANGE_MEMBER, body
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.state.mvcc.checks import MAX_VALUE_BYTES, check_put
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.snapshot_file import SnapshotFile
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until

MIB = 1024 * 1024


class Updates:
    """The service of a node."""

    def __init__(self, node: ReplicaNode) -> None:
        self._service = UpdatesService(
            node.replica, BackendQuota(None, lambda: 0, lambda: None), Limits(max_request_bytes=MAX_VALUE_BYTES + MIB)
        )

    def change(self, *changes: Change) -> Reply[Any]:
        request = UpdateRequest(changes=changes)
        return self._service.update(request, Call("", body=request.SerializeToString()))

    def append(self, value: bytes) -> Reply[Any]:
        return self.change(Change(kind=Change.APPEND, key=b"log", value=value))


def value_of(node: ReplicaNode) -> int:
    return node.replica.store.value_bytes(b"log")


@pytest.mark.slow
def test_value_grows_up_to_the_limit_and_not_beyond() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        updates = Updates(await cluster.leader())
        await updates.append(bytes(MAX_VALUE_BYTES - 2))
        on_its_way = updates.append(b"x")
        with pytest.raises(InvalidArgumentError, match="at most 33554432 bytes"):
            updates.append(b"xy")
        await on_its_way
        await updates.append(b"x")
        with pytest.raises(InvalidArgumentError):
            updates.append(b"x")
        await cluster.agree()
        assert [value_of(node) for node in cluster.nodes.values()] == [MAX_VALUE_BYTES] * 3
        await updates.change(Change(kind=Change.DELETE, key=b"log"), Change(kind=Change.APPEND, key=b"log", value=b"new"))
        assert value_of(await cluster.leader()) == 3

    simulate(scenario)


def test_appends_of_one_request_count_together() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        part = Change(kind=Change.APPEND, key=b"log", value=bytes(MAX_VALUE_BYTES // 4))
        updates = Updates(await cluster.leader())
        with pytest.raises(InvalidArgumentError):
            updates.change(*[part] * 5)

    simulate(scenario, count=1)


def test_value_of_a_put_and_of_a_change_has_the_same_limit() -> None:
    value = bytes(MAX_VALUE_BYTES + 1)
    with pytest.raises(RequestTooLargeError):
        check_put(rpc.PutRequest(key=b"a", value=value))
    with pytest.raises(RequestTooLargeError):
        check_update(UpdateRequest(changes=[Change(kind=Change.PUSH, key=b"a", value=value)]))


@pytest.mark.slow
def test_value_at_the_limit_is_backed_up_restored_and_sent_to_a_new_member(tmp_path: Path) -> None:
    file = tmp_path / "backup"

    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        await Updates(leader).append(bytes(MAX_VALUE_BYTES))
        with file.open("wb") as target:
            async for blobs in leader.replica.maintenance.archive():
                target.writelines(blob.data for blob in blobs)
        member = rpc.Member(ID=2, peerURLs=["http://n2:1"], isLearner=True)
        change = ChangeMember(action=ChangeMember.ADD, member=member)
        await leader.replica.propose_conf_change(body(CHANGE_MEMBER, change.SerializeToString()))
        joined = cluster.add(2)
        await until(lambda: value_of(joined) == MAX_VALUE_BYTES)

    simulate(scenario, count=1)
    urls = ["http://localhost:1"]
    restore_file(
        file, tmp_path / "data", RestoredMember(name="a", members={"a": urls}, peer_urls=urls, token="t"), lambda *_: None
    )
    engine = RocksEngine(tmp_path / "data")
    assert MvccStore(Overlay(engine)).value_bytes(b"log") == MAX_VALUE_BYTES
    engine.close()
    assert max(message.ByteSize() for message in SnapshotFile(file).messages(lambda *_: None)) < MAX_FRAME_BYTES
