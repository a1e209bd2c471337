"""--max-response-bytes on a real process."""

import pytest

from raftkv.errors import AppliedResponseTooLargeError, ResponseTooLargeError
from raftkv.testing import Cluster
from raftkv_chaos.rigs.requests import get, op, put, txn

VALUE = bytes(1_000_000)


def test_a_client_can_tell_a_refused_read_from_an_applied_write():
    with Cluster(options={"max_response_bytes": "8MiB"}) as cluster:
        client = cluster.client(timeout=30)
        client.put("large", VALUE)
        response = client.txn(success=[op(put(b"first")), *[op(get(b"large"))] * 8])
        assert [each.response_range.kvs[0].value for each in response.responses[1:]] == [VALUE] * 8

        with pytest.raises(ResponseTooLargeError):
            client.txn(success=[op(txn(*[get(b"large")] * 60))] * 20)
        with pytest.raises(AppliedResponseTooLargeError) as raised:
            client.txn(success=[op(put(b"second")), *[op(get(b"large"))] * 9])
        assert client.get("second").mod_revision == raised.value.revision
