"""Invalid requests, which no client library sends, are rejected with etcd's codes, and with its texts if clients may compare them."""

from google.protobuf.message import Message

from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.etcd import EtcdCluster
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import comparable

PUT = "/etcdserverpb.KV/Put"
MISSING_METHODS = ("/etcdserverpb.KV/Nothing", "/no.Service/Method")
MALFORMED_BODIES = (b"\xff", b"\x0a\x05ab", b"\x0a\xff\xff\xff\xff\x7f", b"\x0b")
MALFORMED_METADATA = ({"client-api-version": "3.5"}, {"hasleader": "true"}, {"unknown-name": "value"})
ABOVE_TRANSPORT_LIMIT = bytes(3 * 1024 * 1024)


def responses(caller: Caller) -> list[bytes | Message | Failure]:
    """Returns responses that must be equal, including their texts."""
    raw = [caller.call_raw(path, b"") for path in MISSING_METHODS]
    empty = [kind() for kind in (rpc.RangeRequest, rpc.PutRequest, rpc.DeleteRangeRequest, rpc.CompactionRequest)]
    return [*raw, *(comparable(request, caller.call(request)) for request in empty)]


def codes(caller: Caller) -> list[Code]:
    """Codes of errors whose texts come from the transport and differ."""
    bodies = [caller.call_raw(PUT, body) for body in MALFORMED_BODIES]
    too_large = caller.call(rpc.PutRequest(key=b"large", value=ABOVE_TRANSPORT_LIMIT))
    known = [caller.call(rpc.PutRequest(key=b"a"), metadata=metadata) for metadata in MALFORMED_METADATA]
    return [response.code if isinstance(response, Failure) else Code.OK for response in (*bodies, too_large, *known)]


def test_invalid_requests_get_the_errors_of_etcd(start_cluster: StartCluster) -> None:
    etcd = start_cluster(EtcdCluster, options={"unsafe-no-fsync": "true"}).nodes[0].caller
    raftkv = start_cluster(RaftkvCluster).nodes[0].caller
    assert responses(raftkv) == responses(etcd)
    assert codes(raftkv) == codes(etcd)
