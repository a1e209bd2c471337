"""raftkv as the target of `server_cluster`."""

from collections.abc import Mapping, Sequence
from typing import ClassVar

from raftkv.embed.process import SERVE
from raftkv_chaos.rigs.server_cluster import ServerCluster


class RaftkvCluster(ServerCluster):
    """Nodes of the installed raftkv, started like any other program."""

    target: ClassVar[str] = "raftkv"
    program: ClassVar[Sequence[str]] = SERVE
    default_options: ClassVar[Mapping[str, str]] = {}

    def logs_with_stacks(self) -> str:
        for node in self.nodes:
            node.process.print_stacks()
        return self.logs(lines=200)
