"""The cluster of `cluster_in_memory` with keys: the real store behind it, so recipes work through a real client."""

from raftkv.client.admin_methods import QUOTA_LIST
from raftkv.client.transport.channel import UnaryCall
from raftkv.client.transport.method import LEASE_REVOKE, RANGE, TXN
from raftkv.pb import kv, rpc
from raftkv.pb.quota import ListQuotasResponse
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.state.mvcc.store import MvccStore
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from tests.client.cluster_in_memory import ClusterInMemory, ServedStream
from tests.recipes.memory_cluster import event_of, matches


class KeysInMemory(ClusterInMemory):
    def __init__(self, size: int = 2) -> None:
        super().__init__(size)
        self.store = MvccStore(Overlay(MemoryEngine()), lambda lease: lease in self.leases)
        finish(self.store.load())
        self.revision = self.store.revision

    def respond(self, call: UnaryCall) -> bytes:
        if call.path == RANGE.path:
            response = finish(self.store.range(rpc.RangeRequest.FromString(call.body)))
            response.header.CopyFrom(self.header())
            return response.SerializeToString()
        if call.path == TXN.path:
            return self.txn(rpc.TxnRequest.FromString(call.body)).SerializeToString()
        if call.path == QUOTA_LIST.path:
            return ListQuotasResponse(header=self.header(), limits_claims=False).SerializeToString()
        if call.path == LEASE_REVOKE.path:
            self.drop_keys(rpc.LeaseRevokeRequest.FromString(call.body).ID)
        return super().respond(call)

    def drop_keys(self, lease: int) -> None:
        """What the end of a lease does."""
        keys = finish(self.store.range(rpc.RangeRequest(key=b"\0", range_end=b"\0"))).kvs
        doomed = [rpc.DeleteRangeRequest(key=each.key) for each in keys if each.lease == lease]
        self.txn(rpc.TxnRequest(success=[rpc.RequestOp(request_delete_range=each) for each in doomed]))

    def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        response = finish(self.store.txn(request)).response
        assert isinstance(response, rpc.TxnResponse)
        while self.revision < self.store.revision:
            self.revision += 1
            batches = self.store.changes(self.revision, self.revision)
            self.history[self.revision] = [event_of(event) for batch in batches for event in batch]
            self.send_to_all(self.revision)
        response.header.CopyFrom(self.header())
        return response

    def _wants(self, stream: ServedStream, watch_id: int, event: kv.Event) -> bool:
        return matches(stream.watches[watch_id], event)
