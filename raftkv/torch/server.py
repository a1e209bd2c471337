"""An endpoint for TCPStore's clients, for use in blocking code such as torchrun's agent."""

from socket import socket
from types import TracebackType
from typing import Self

from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.tcpstore import Namespace, serve
from raftkv.torch.background import Resident, with_client
from raftkv.torch.store import Shared, Store


class StoreServer:
    """Serves the keys of one round of a job until it is closed.

    with StoreServer(Access("h1:2379,h2:2379,h3:2379"), Namespace("job7", "3")) as server:
        store = torch.distributed.TCPStore(server.host, server.port, is_master=False)

    Any number of servers, on any machines, may serve the same round: they have the same keys.
    """

    def __init__(
        self,
        access: Access,
        namespace: Namespace,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
        bound: socket | None = None,
        client: Client | None = None,
        lazy: bool = False,
    ) -> None:
        """Serves from now on.

        Args:
            access: Where the cluster answers.
            namespace: Which keys to serve.
            host: The address to listen on.
            port: 0: any free one.
            bound: A socket that has its address already, to use in place of host and port; it stays open.
            client: A client that runs on the loop of the blocking clients and outlives this server; None: the server opens its own.
            lazy: Whether another server opens the round at the same time, so that this one need not grant its lease.
        """
        self._access = access
        self._namespace = namespace
        self._store: Store | None = None
        self._resident = Resident(
            lambda: with_client(
                access, lambda client: serve(client, namespace, host=host, port=port, bound=bound, lazy=lazy), client
            ),
            f"store of {namespace.job}, round {namespace.round}",
        )

    @property
    def host(self) -> str:
        """The value for MASTER_ADDR."""
        return self._resident.value.host

    @property
    def port(self) -> int:
        """The value for MASTER_PORT."""
        return self._resident.value.port

    def store(self) -> Store:
        """Returns a Store for this process that shares the server's connection to the cluster. Closing one closes both."""
        if self._store is None:
            self._store = Store(self._access, self._namespace, shared=Shared(self._resident.value.space, self._resident))
        return self._store

    def close(self) -> None:
        """Closes all connections. The keys stay until `ttl_s` of the namespace has passed."""
        self._resident.close()
        if self._store is not None:
            self._store.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()
