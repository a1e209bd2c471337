"""etcdserverpb.Cluster: the member list and its changes.

Handlers check what needs no state. The leader authorizes the caller and validates the rest (replica/leader/conf_change_queue.py),
whichever node gets the request.
"""

from collections.abc import Callable, Iterable
from typing import Any

from raftkv._cluster.config import parse_url
from raftkv._cluster.tls.names import is_host
from raftkv.errors import BadMemberUrlsError, ConfigError, UnhealthyClusterError
from raftkv.pb import rpc
from raftkv.pb.command import ChangeMember
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.auth.store import ANONYMOUS
from raftkv.server.state.command import CHANGE_MEMBER, body

PREFIX = "/etcdserverpb.Cluster/Member"
MAX_PEER_URLS = 64
"""Of one member. The list of all members must fit into one frame between nodes."""


class ClusterService:
    """The gRPC service."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod(PREFIX + "List", Kind.UNARY, rpc.MemberListRequest, rpc.MemberListResponse, self.member_list),
            RpcMethod(PREFIX + "Add", Kind.UNARY, rpc.MemberAddRequest, rpc.MemberAddResponse, self.member_add),
            RpcMethod(PREFIX + "Promote", Kind.UNARY, rpc.MemberPromoteRequest, rpc.MemberPromoteResponse, self.member_promote),
            RpcMethod(PREFIX + "Update", Kind.UNARY, rpc.MemberUpdateRequest, rpc.MemberUpdateResponse, self.member_update),
            RpcMethod(PREFIX + "Remove", Kind.UNARY, rpc.MemberRemoveRequest, rpc.MemberRemoveResponse, self.member_remove),
        ]

    def checks(self) -> dict[str, Callable[[Any], None]]:
        """Maps methods to the checks that must not wait for a quorum."""
        return {PREFIX + "Add": self._check_addition}

    def _check_addition(self, request: rpc.MemberAddRequest) -> None:
        check_urls(request.peerURLs)
        if self._replica.settings.strict_reconfig and not self._replica.leader:
            raise UnhealthyClusterError

    def member_list(self, request: rpc.MemberListRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (the signature of handlers)
        """Returns all members: linearizable if the request is, else from local state."""
        read = self._replica.read if request.linearizable else self._replica.read_local
        return read(self._list)

    def member_add(self, request: rpc.MemberAddRequest, call: Call) -> Reply[Any]:
        """Adds a member as voter or learner. Its process is started afterwards."""
        urls = check_urls(request.peerURLs)
        member = rpc.Member(ID=self._replica.rng.getrandbits(64) | 1, peerURLs=urls, isLearner=request.isLearner)
        return self._change(ChangeMember.ADD, member, call)

    def member_promote(self, request: rpc.MemberPromoteRequest, call: Call) -> Reply[Any]:
        """Makes a learner a voter if its log is in sync with the leader's."""
        return self._change(ChangeMember.PROMOTE, rpc.Member(ID=request.ID), call)

    def member_update(self, request: rpc.MemberUpdateRequest, call: Call) -> Reply[Any]:
        """Changes the peer URLs of a member."""
        return self._change(ChangeMember.UPDATE, rpc.Member(ID=request.ID, peerURLs=check_urls(request.peerURLs)), call)

    def member_remove(self, request: rpc.MemberRemoveRequest, call: Call) -> Reply[Any]:
        """Removes a member. Its id is never used again."""
        return self._change(ChangeMember.REMOVE, rpc.Member(ID=request.ID), call)

    def _change(self, action: ChangeMember.Action, member: rpc.Member, call: Call) -> Reply[Any]:
        change = ChangeMember(action=action, member=member, user=(call.auth_info or ANONYMOUS).user)
        return self._replica.propose_conf_change(body(CHANGE_MEMBER, change.SerializeToString()))

    def _list(self) -> rpc.MemberListResponse:
        members = self._replica.members
        response = rpc.MemberListResponse(members=[members[identifier] for identifier in sorted(members)])
        self._replica.fill_header(response.header)
        return response


def check_urls(urls: Iterable[str]) -> list[str]:
    """Returns the peer URLs sorted.

    Raises:
        BadMemberUrlsError: the list is empty or too long, or a URL is not exactly scheme, host and port.
    """
    try:
        checked = [parse_url(url, "peer-urls") for url in urls]
    except ConfigError as error:
        raise BadMemberUrlsError from error
    if not 0 < len(checked) <= MAX_PEER_URLS or any(url.strip().endswith("/") for url in urls):
        raise BadMemberUrlsError
    if not all(url.port and is_host(url.host) for url in checked):
        raise BadMemberUrlsError
    return sorted(map(str, checked))
