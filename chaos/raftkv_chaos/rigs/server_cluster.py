"""The clusters of `raftkv.testing`, with a grpcio connection to each node that does not depend on raftkv's own client."""

from pathlib import Path

from google.protobuf.message import Message

from raftkv.client.transport.method import Method
from raftkv.errors import NotReadyError
from raftkv.testing.servers import Node, Servers
from raftkv_chaos.rigs.calls import Caller

__all__ = ["NotReadyError", "ServerCluster", "ServerNode"]


class ServerNode(Node):
    """A node with a `caller`."""

    def __init__(self, name: str, *, directory: Path, client_port: int, peer_port: int) -> None:
        super().__init__(name, directory=directory, client_port=client_port, peer_port=peer_port)
        self.caller = Caller(self.endpoint)

    def _call[Response: Message](
        self, method: Method[Response], request: Message, timeout_s: float, *, wait: bool = True
    ) -> Response | None:
        response = self.caller.call(request, timeout_s=timeout_s, wait=wait)
        return response if isinstance(response, method.response) else None


class ServerCluster(Servers[ServerNode]):
    """A target (`etcd`, `raftkv`) defines the program and its options."""

    node_type = ServerNode

    def stop(self) -> None:
        super().stop()
        for node in self.nodes:
            node.caller.close()
