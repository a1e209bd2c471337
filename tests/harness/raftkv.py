"""Clusters of raftkv for tests. Their nodes start faster than the command does."""

from typing import ClassVar

from raftkv.embed.process import Process
from raftkv_chaos.rigs import raftkv
from tests.harness.preloaded import PreloadedProcess


class RaftkvCluster(raftkv.RaftkvCluster):
    """Nodes that are forked from a process that has raftkv loaded."""

    process_type: ClassVar[type[Process]] = PreloadedProcess
