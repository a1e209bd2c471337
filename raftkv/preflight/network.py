"""Checks the network: opens connections to the cluster and to other nodes of the job.

The check passes if it reaches a majority of the cluster's endpoints and half of the other nodes, because some may be dead. A node
that refuses the connection counts as reachable: the network works, although no process is listening.
"""

import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from raftkv.preflight.check import CheckResult

CONNECT_S = 3.0
MAX_PEERS = 16
"""The maximum number of nodes to connect to. If there are more, every n-th is chosen."""
Address = tuple[str, int]


@dataclass(frozen=True, slots=True)
class NetworkCheck:
    """`endpoints`: addresses of the cluster; `peers`: addresses of other nodes."""

    endpoints: Sequence[Address] = ()
    peers: Sequence[Address] = ()
    connect_s: float = CONNECT_S
    timeout_s: float = 10 * CONNECT_S

    @property
    def name(self) -> str:
        return "network"

    def run(self) -> CheckResult:
        """Connects to all addresses concurrently."""
        peers = self.peers[:: max(1, -(-len(self.peers) // MAX_PEERS))]
        with ThreadPoolExecutor(max_workers=MAX_PEERS + 8) as threads:
            endpoints = list(threads.map(self._connect, self.endpoints))
            others = list(threads.map(partial(self._connect, may_refuse=True), peers))
        lost = [problem for problem in [*endpoints, *others] if problem]
        has_quorum = not endpoints or 2 * _count(endpoints) < len(endpoints)
        has_peers = 2 * _count(others) <= len(others)
        reached = len(endpoints) + len(others) - len(lost)
        text = f"{reached} of {len(endpoints) + len(others)} reached" + (f": {'; '.join(lost[:5])}" if lost else "")
        return CheckResult(self.name, passed=has_quorum and has_peers, text=text)

    def _connect(self, address: Address, *, may_refuse: bool = False) -> str:
        """Connects to an address. Returns the problem, or an empty string. `may_refuse`: a refused connection is no problem."""
        try:
            socket.create_connection(address, timeout=self.connect_s).close()
        except OSError as error:
            if not (may_refuse and isinstance(error, ConnectionRefusedError)):
                return f"{address[0]}:{address[1]}: {error.strerror or error}"
        return ""


def _count(problems: Sequence[str]) -> int:
    """The number of addresses with a problem."""
    return sum(map(bool, problems))
