"""A temporary raftkv cluster for the tests of an application."""

import atexit
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar
from weakref import WeakSet

from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.environment import Access
from raftkv.embed.process import SERVE, IsolatedProcess, Process, as_flags
from raftkv.errors import ArgumentError, LeaseNotFoundError, NotAllowedError
from raftkv.recipes.arguments import LeaseId, whole
from raftkv.testing.link import Link
from raftkv.testing.servers import READY_TIMEOUT_S, Node, Servers

CLUSTER_CLIENTS: WeakSet[Client] = WeakSet()
"""The clients that any `Cluster` has created, which every test may use (`stray_calls`)."""
_DELETE_AT_END_OF_INPUT = 'read _; sleep 1; rm -rf -- "$0"'
"""For a process that is killed before `stop`: its pipe closes, and the kernel ends the nodes during the pause."""


class Cluster(Servers[Node]):
    """Real server processes on free ports of 127.0.0.1, with temporary data, for `with`; or call `start` and `stop`.

    Args:
        nodes: The number of nodes. Three survive the loss of one.
        options: Flags of `raftkv serve`, such as `{"quota-backend-bytes": "1MiB"}`.
        user: The user of `end_lease`, and the default of `client`, once authentication is enabled.
        password: The password of `user`.
        tls: The TLS settings of clients. The nodes then serve TLS, so `options` must name their certificate.
    """

    target: ClassVar[str] = "raftkv"
    program: ClassVar[Sequence[str]] = SERVE
    process_type: ClassVar[type[Process]] = IsolatedProcess
    node_type = Node

    def __init__(
        self,
        nodes: int = 1,
        *,
        options: Mapping[str, object] | None = None,
        user: str | None = None,
        password: str = "",
        tls: TLSConfig | None = None,
    ) -> None:
        size = whole("nodes", nodes, least=1)
        flags = as_flags(options)
        if not isinstance(tls, TLSConfig | None):
            raise ArgumentError(f"tls must be a TLSConfig, not {tls!r}")
        if tls is not None:
            tls.context()  # otherwise a missing file would look like nodes that never get ready
        self._access = Access(user=user, password=password, tls=tls)
        super().__init__(Path(tempfile.mkdtemp(prefix="raftkv-")), size=size, options=flags)
        self._pid = os.getpid()
        self._clients_and_links = ExitStack()
        self._cleaner = subprocess.Popen(  # noqa: S603 (a fixed script)
            ["/bin/sh", "-c", _DELETE_AT_END_OF_INPUT, self.directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        atexit.register(self.stop)

    def __repr__(self) -> str:
        return f"<Cluster {','.join(self.endpoints)}>"

    def start(self) -> None:
        """Starts all nodes and waits until they are ready. Raises RuntimeError the second time."""
        if not self.directory.exists() or self.nodes[0].log.exists():
            raise RuntimeError("a cluster can be started only once: call heal() to restart its nodes, or make another Cluster")
        super().start()

    def stop(self) -> None:
        """Closes its clients and links, ends the nodes, and deletes their data and logs. Does nothing in a forked child."""
        if os.getpid() != self._pid:
            return
        atexit.unregister(self.stop)
        try:
            self._clients_and_links.close()
        finally:
            super().stop()
            shutil.rmtree(self.directory, ignore_errors=True)
            with self._cleaner:
                self._cleaner.kill()

    def client(self, link: Link | None = None, **options: Any) -> BlockingClient:
        """A new client, connected directly or through `link`, that is closed with the cluster. `options`: those of BlockingClient."""
        if not isinstance(link, Link | None):
            raise ArgumentError(f"link must be the result of cluster.link(), not {link!r}")
        return self._clients_and_links.enter_context(self._connect((link or self).endpoints, **options))

    def environment(self) -> dict[str, str]:
        """The variables with which `Client()` and the command line reach this cluster."""
        return replace(self._access, endpoints=",".join(self.endpoints)).environment()

    def _connect(self, endpoints: Sequence[str], **options: Any) -> BlockingClient:
        options.setdefault("tls", self._access.tls)
        if "user" not in options:
            options["user"] = self._access.user
            options.setdefault("password", self._access.password)
        client = BlockingClient(endpoints, **options)
        CLUSTER_CLIENTS.add(client._inner)  # noqa: SLF001 (it makes the calls)
        return client

    def _node(self, number: int, directory: Path) -> Node:
        node = super()._node(number, directory)
        node._access = self._access  # noqa: SLF001 (of this package)
        return node

    # --- faults

    def link(self) -> Link:
        """New endpoints of this cluster, whose clients can be cut off."""
        link = Link(self.endpoints)
        self._clients_and_links.callback(link.close)
        return link

    def kill_leader(self) -> Node:
        """Kills the node that leads the cluster, and returns it."""
        leader = self.leader()
        leader.kill()
        return leader

    def pause_leader(self) -> Node:
        """Pauses the node that leads the cluster, and returns it. Its connections stay open."""
        leader = self.leader()
        leader.pause()
        return leader

    def heal(self) -> None:
        """Restarts killed nodes with their data, resumes paused ones, and waits until all are ready."""
        for node in self.nodes:
            if node.process.running:
                node.resume()
            else:
                node.start()
        self.wait_ready()

    def end_lease(self, lease: LeaseId | str) -> None:
        """Ends a lease without a warning to its holder. A str is the name of a lock or election, and means the lease of its holder.

        Raises:
            LeaseNotFoundError: There is no such lease, or no holder.
        """
        try:
            with self._connect(self.endpoints, timeout=READY_TIMEOUT_S) as client:
                client.lease_revoke(_lease_of(client, lease) if isinstance(lease, str) else lease)
        except NotAllowedError as error:
            error.add_note('end_lease needs a user that may revoke the lease: Cluster(user="root", password=...)')
            raise


def _lease_of(client: BlockingClient, name: str) -> int:
    holder = client.election(name).leader()
    if holder is None or (entry := client.get(holder.token.key)) is None:
        raise LeaseNotFoundError(f"no client holds {name}")
    return entry.lease
