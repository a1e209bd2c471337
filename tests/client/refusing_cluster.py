"""The cluster of `keys_in_memory`, which refuses some kinds of requests for a while."""

import asyncio
from contextlib import contextmanager

from raftkv.client.transport.channel import CallResult
from raftkv.client.transport.method import LEASE_KEEP_ALIVE_PATH, RANGE, WATCH_PATH
from raftkv.errors import CompactedError, LeaseNotFoundError, RequestError, SessionExpiredError
from raftkv.pb import rpc
from raftkv.recipes.requests import delete, put, txn
from tests.client.cluster_in_memory import Node
from tests.client.keys_in_memory import KeysInMemory

CALLS, WATCHES = "calls", "watches"
"""Beside these, the path of a stream stands for the whole stream."""
SCOPES = {
    "calls": {CALLS},
    "watches": {WATCHES},
    "calls and watches": {CALLS, WATCHES},
    "the stream of watches": {WATCH_PATH},
    "the stream of keepalives": {LEASE_KEEP_ALIVE_PATH},
    "everything": {CALLS, WATCH_PATH, LEASE_KEEP_ALIVE_PATH},
}


def revision_of(call):
    return rpc.RangeRequest.FromString(call.body).revision if call.path == RANGE.path else 0


class RefusingNode(Node):
    async def unary(self, call):
        result = await self._answer(call)
        self.cluster.calls.append(call)
        self.cluster.sent_bytes += len(result.body)
        return result._replace(headers=self.cluster.call_headers)

    async def _answer(self, call):
        await asyncio.sleep(0.001)
        if self.cluster.refuses(CALLS, revision_of(call)):
            if isinstance(self.cluster.refusal, LeaseNotFoundError):  # a server says that only of a lease that has ended
                self.cluster.end_granted_leases()
            return CallResult(self.cluster.refusal.code, str(self.cluster.refusal), b"", ())
        try:
            return await super().unary(call)
        except RequestError as error:
            return CallResult(error.code, str(error), b"", ())

    async def stream(self, path, metadata=()):
        await asyncio.sleep(0.001)
        stream = await super().stream(path, metadata)
        if path in self.cluster.refused:
            stream.finish(self.cluster.refusal.code, str(self.cluster.refusal))
        return stream


class RefusingCluster(KeysInMemory):
    def __init__(self):
        super().__init__()
        self.nodes = [RefusingNode(self, node.endpoint) for node in self.nodes]
        self.refusal, self.refused = None, set()
        self._granted = []
        self.calls, self.sent_bytes = [], 0
        self.call_headers = ((b"raftkv-version", b"1"),)

    def _grant(self, request):
        self._granted.append(request.ID)
        return super()._grant(request)

    def _revoke(self, request):
        self.leases.setdefault(request.ID, 0)  # it may have ended
        return super()._revoke(request)

    def end_granted_leases(self):
        for lease in self._granted:
            if self.leases.pop(lease, None) is not None:
                self.drop_keys(lease)

    @contextmanager
    def refusing(self, refusal, scope):
        self.refusal, self.refused = refusal, SCOPES[scope]
        for path in self.refused:
            for stream in self.streams(path):
                stream.finish(refusal.code, str(refusal))
        for stream in self.streams(WATCH_PATH) if WATCHES in self.refused else ():
            for watch_id in stream.watches:
                stream.tell(rpc.WatchResponse(watch_id=watch_id, canceled=True, cancel_reason=str(refusal)))
            stream.watches.clear()
        try:
            yield
        finally:
            self.refused = set()

    def refuses(self, kind, revision):
        """Some errors report a loss, after which a client rightly begins anew at once. No server repeats those for all requests."""
        if kind not in self.refused or isinstance(self.refusal, SessionExpiredError):  # only Lock and Campaign answer with it
            return False
        if isinstance(self.refusal, CompactedError):  # as if it compacted after each write
            return 0 < revision < self.revision
        return kind == CALLS or not isinstance(self.refusal, LeaseNotFoundError)  # a watch has no lease

    def serve(self, stream, body):
        if stream.path == WATCH_PATH and (request := rpc.WatchRequest.FromString(body)).HasField("cancel_request"):
            stream.watches.setdefault(request.cancel_request.watch_id, None)  # it may have been refused
        super().serve(stream, body)

    def _create(self, stream, create):
        if self.refuses(WATCHES, create.start_revision):
            response = rpc.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=str(self.refusal))
            asyncio.get_running_loop().call_later(0.001, stream.tell, response)
        else:
            super()._create(stream, create)

    def act_as_etcd(self):
        self.is_raftkv, self.call_headers = False, ()

    def put(self, key, value=b"", lease=0):
        return self.txn(txn([], [put(key, value, lease)])).header.revision

    def delete(self, *keys):
        return self.txn(txn([], map(delete, keys))).header.revision

    def keys(self):
        response = self.txn(txn([], [rpc.RequestOp(request_range=rpc.RangeRequest(key=b"\0", range_end=b"\0"))]))
        return {each.key: each for each in response.responses[0].response_range.kvs}
