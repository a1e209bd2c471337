"""The retry of a transaction whose response is too large to be kept, on a real process."""

import pytest

from raftkv.client import Client
from raftkv.client.transport.method import TXN, Repeat
from raftkv.errors import AnswerNotKeptError
from raftkv.pb.rpc import Compare
from raftkv.testing import Cluster
from raftkv_chaos.rigs.requests import get, put, txn

ABSENT = [Compare(key=b"doc", target=Compare.VERSION, version=0)]


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
async def test_the_branch_and_the_revision_reach_the_caller(cluster, transport):
    async def send(request, sequence):
        metadata = ((b"raftkv-request-id", f"{transport.encode().hex()}-{sequence}".encode()),)
        return await client.call(TXN._replace(repeat=Repeat.NEVER), request, metadata=metadata)

    create, write = txn(put(b"doc"), compare=ABSENT, failure=[get(b"doc")]), txn(put(b"other"), get(b"doc"))
    async with Client(cluster.endpoints, transport=transport, timeout=30) as client:
        await client.put("doc", bytes(5000))
        failed, written = await send(create, 1), await send(write, 2)
        deleted = await client.delete("doc")
        assert await send(create, 1) == failed

        await client.compact(deleted.header.revision)
        for sequence, request, first in ((1, create, failed), (2, write, written)):
            with pytest.raises(AnswerNotKeptError, match=f"^{AnswerNotKeptError.text}$") as raised:
                await send(request, sequence)
            assert (raised.value.revision, raised.value.succeeded) == (first.header.revision, request is write)
