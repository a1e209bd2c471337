"""A LeaseKeepAlive stream without the retries of a client."""

import queue
from collections.abc import Iterator, Mapping
from typing import Any

import grpc

from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import CHANNEL_OPTIONS, Failure


class RawKeepAlive:
    """One stream on a connection of its own."""

    def __init__(self, endpoint: str, metadata: Mapping[str, str] | None = None) -> None:
        self._channel = grpc.insecure_channel(endpoint, options=CHANNEL_OPTIONS)
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        method: Any = self._channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        self._responses = method(self._sent_requests(), metadata=tuple((metadata or {}).items()), wait_for_ready=True)

    def send(self, *ids: int) -> None:
        for lease_id in ids:
            self._requests.put(rpc.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())

    def end(self) -> None:
        """Half-closes the stream."""
        self._requests.put(None)

    def take(self) -> rpc.LeaseKeepAliveResponse | Failure | None:
        """Returns the next response, or the stream's status: a Failure, or None if it is OK."""
        try:
            return rpc.LeaseKeepAliveResponse.FromString(next(self._responses))
        except StopIteration:
            return None
        except grpc.RpcError as error:
            return Failure(Code(error.code().value[0]), error.details() or "")

    def ask(self, *ids: int) -> list[tuple[int, int]]:
        """Renews these leases. Returns (id, TTL) of each response."""
        self.send(*ids)
        responses = [self.take() for _ in ids]
        return [(response.ID, response.TTL) for response in responses if isinstance(response, rpc.LeaseKeepAliveResponse)]

    def close(self) -> None:
        self._requests.put(None)
        self._responses.cancel()
        self._channel.close()

    def _sent_requests(self) -> Iterator[bytes]:
        while (request := self._requests.get()) is not None:
            yield request
