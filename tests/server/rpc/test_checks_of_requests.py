"""A member checks a request as the client has sent it, before it proposes or serves it."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftkv.errors import PermissionDeniedError, RequestTooLargeError
from raftkv.pb import rpc
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.kv import KVService, Limits
from raftkv.server.rpc.method import Call
from raftkv.server.rpc.watch import WatchService, WatchSettings
from raftkv_chaos.rigs.replicas import simulate


def test_a_request_above_the_size_limit_is_not_proposed():
    async def scenario(cluster):
        replica = (await cluster.leader()).replica
        quota = BackendQuota(None, lambda: 0, lambda: None)
        service = KVService(replica, quota, Limits(max_request_bytes=1000), Authorizer(replica, None))
        request = rpc.PutRequest(key=b"large", value=bytes(1000))
        with pytest.raises(RequestTooLargeError):
            service.put(request, Call("", body=request.SerializeToString()))

    simulate(scenario)


def test_the_permission_for_one_key_does_not_allow_a_watch_of_all_keys_from_it():
    def authorize(request, _call):
        if request.range_end:
            raise PermissionDeniedError

    async def requests():
        yield rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a", range_end=b"\0"))

    async def scenario(cluster):
        sent = []
        stream = SimpleNamespace(send=sent.append, end=sent.append, backlog=0, on_drained=None)
        service = WatchService((await cluster.leader()).replica, WatchSettings(), authorize)
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                async for _ in service.watch(requests(), Call("", response_stream=stream)):
                    pass
        assert [rpc.WatchResponse.FromString(response).canceled for response in sent] == [True]

    simulate(scenario)
