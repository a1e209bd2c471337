"""Real clusters for tests. The guide is docs/applications/testing.md.

    cluster.py      Cluster: temporary nodes, and the faults that an application has to survive
    link.py         Link: a path from clients to the cluster that a test can cut
    fixtures.py     the plugin for pytest
    stray_calls.py  rejects calls that would miss the cluster of a test
    servers.py      the server processes of a cluster, raftkv's or etcd's; built on raftkv.embed and ports.py

pytest imports this package at every start, so its names are loaded on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from raftkv import require

if TYPE_CHECKING:
    from raftkv.errors import NotReadyError, ProcessEndedError
    from raftkv.testing.cluster import Cluster
    from raftkv.testing.link import Link
    from raftkv.testing.servers import Node
else:
    _MODULES = {
        "Cluster": "raftkv.testing.cluster",
        "Link": "raftkv.testing.link",
        "Node": "raftkv.testing.servers",
        "NotReadyError": "raftkv.errors",
        "ProcessEndedError": "raftkv.errors",
    }

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        require("rocksdict", __name__)
        return getattr(import_module(_MODULES[name]), name)


__all__ = ["Cluster", "Link", "Node", "NotReadyError", "ProcessEndedError"]
