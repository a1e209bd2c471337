"""Permissions for lighthouse calls: a group needs write permission for the keys of its job."""

from typing import Any

import pytest

from raftkv.errors import PermissionDeniedError, RequestTooLargeError
from raftkv.pb import torchft as pb
from raftkv.pb.rpc import DeleteRangeRequest
from raftkv.server.reply import Reply
from raftkv.server.rpc.lighthouse import MAX_REQUEST_BYTES, LighthouseService
from raftkv.server.rpc.method import Call


class FakeDependencies:
    """Takes the place of PendingQuorumCalls and of the permission checks."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, str]] = []

    def call(self, job: str, member: pb.QuorumMember) -> Reply[bytes]:
        self.calls.append((job, member.replica_id))
        return Reply()

    def heartbeat(self, job: str, group: str) -> None:
        self.calls.append((job, group))

    def check_stream(self, call: Call, request: Any) -> None:
        mine = DeleteRangeRequest(key=b"/raftkv/lighthouse/mine/", range_end=b"/raftkv/lighthouse/mine0")
        if request != mine:
            raise PermissionDeniedError


@pytest.mark.parametrize("method", ["quorum", "heartbeat"])
def test_groups_of_other_jobs_are_denied(method: str) -> None:
    dependencies: Any = FakeDependencies()
    service = LighthouseService(dependencies, dependencies)
    request = (
        pb.LighthouseHeartbeatRequest(replica_id="a")
        if method == "heartbeat"
        else pb.LighthouseQuorumRequest(requester=pb.QuorumMember(replica_id="a"))
    )
    getattr(service, method)(request, Call("/", {"raftkv-job": "mine"}))
    with pytest.raises(PermissionDeniedError):
        getattr(service, method)(request, Call("/", {":authority": "yours@h1:2379"}))
    assert dependencies.calls == [("mine", "a")]


def test_oversized_calls_are_rejected() -> None:
    dependencies: Any = FakeDependencies()
    request = pb.LighthouseQuorumRequest(requester=pb.QuorumMember(replica_id="a", data="x" * MAX_REQUEST_BYTES))
    call = Call("/", {"raftkv-job": "mine"}, body=request.SerializeToString())
    with pytest.raises(RequestTooLargeError):
        LighthouseService(dependencies, dependencies).quorum(request, call)
    assert dependencies.calls == []
