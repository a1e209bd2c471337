"""A method without an access rule is denied to everyone."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv.errors import PermissionDeniedError
from raftkv.pb import rpc
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.interceptors import with_interceptors
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from tests.server.state.auth.making import ROOT, cluster_of_three_users


def call_unknown_method(user: str) -> Any:
    """The response to a call of a method without a rule."""
    machine = cluster_of_three_users()
    replica = cast("Replica", SimpleNamespace(machine=machine.machine, leader=1, is_learner=False, has_state=True))
    authorizer = cast("Authorizer", SimpleNamespace(auth_info=lambda _: machine.as_(user)))
    method = RpcMethod("/new.Service/Method", Kind.UNARY, rpc.RangeRequest, rpc.RangeResponse, lambda *_: Reply())
    return with_interceptors(method, replica, authorizer).handler(rpc.RangeRequest(), Call(""))


@pytest.mark.parametrize("user", ["nobody", "rw", ROOT])
def test_a_method_without_a_rule_is_denied_to_all(user: str) -> None:
    with pytest.raises(PermissionDeniedError):
        call_unknown_method(user)
