"""The agents exchange the addresses of their reapers before each round, because the member may end during it."""

import json
from contextlib import suppress

from raftkv._stops.shared_writes import Address, is_reachable
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.address import address_towards
from raftkv.client.jobs.links import workers_address
from raftkv.client.transport.endpoint import parse_endpoint
from raftkv.errors import RaftKVError
from raftkv.job_account import printable
from raftkv.log_line import log_line
from raftkv.torch._adopt.handshake import Handshake
from raftkv.torch._adopt.master import REACH_S

AGENTS = "/raftkv/adopt/agents/"
"""A key for each agent, on its lease, with the addresses of its reaper."""
COMMANDS_HOST = ""
"""Stands for the master, as the reading node spells it."""


class ReaperAddresses:
    """For one agent. Creating it may block."""

    def __init__(self, handshake: Handshake, access: Access) -> None:
        self.all: list[Address] = []
        self._master = handshake.launch.host
        self._hosts = _own_hosts(handshake, access) if handshake.launch.max_nodes > 1 else []

    def own(self, port: int) -> str:
        """The value of this agent's key. 0: it has no reaper."""
        return json.dumps([(host, port) for host in self._hosts if port])

    async def read(self, client: Client, node: str) -> None:
        """The first call also tests the reaper of the next node."""
        with suppress(RaftKVError):
            keys = (await client.range(AGENTS, prefix=True, timeout=REACH_S)).kvs
            following = sorted(keys, key=lambda each: each.key <= (AGENTS + node).encode())
            reapers = [[(host or self._master, port) for host, port in json.loads(each.value)] for each in following]
            if not self.all and reapers and reapers[0] and not await is_reachable(reapers[0]):
                host, port = reapers[0][0]
                log_line(
                    f"WARNING: port {port} of {printable(host)} is unreachable, so a killed agent can interrupt a save that "
                    "needs several nodes. Open the ephemeral ports between the nodes, or set NCCL_SOCKET_IFNAME"
                )
            self.all = sorted({address for each in reapers for address in each})


def _own_hosts(handshake: Handshake, access: Access) -> list[str]:
    """A firewall may allow free ports only in the network of gloo and NCCL, which need them too."""
    hosts = [handshake.launch.command.local_addr]
    with suppress(OSError, ValueError):
        hosts.append(workers_address([access.endpoints]).host)
    if not handshake.is_master:
        hosts.append(address_towards([parse_endpoint(access.endpoints, tls=False)]))
    return [*dict.fromkeys(filter(None, hosts)), *([COMMANDS_HOST] if handshake.is_master else [])]
