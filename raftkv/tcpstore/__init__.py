"""Serves PyTorch's TCPStore protocol to unchanged workers, with the keys stored in the cluster.

    endpoint      the port on which TCPStore's clients connect
    process       an endpoint in a child process
    protocol      bytes <-> requests
    connection    one client: executes its requests in order
    keyspace      the keys of one round of a job; batcher and key_watches combine its requests to the cluster
    nccl_keys     the keys that NCCL polls, or sets for each collective

torch's own server is a single process whose death ends the job, and its clients cannot reconnect. So an endpoint runs on every
machine beside the workers, and a failure in the cluster, such as a change of the leader, only delays their requests.
"""
# ruff: noqa: E402 (the check comes before the imports that would fail)

from raftkv import require

require("structlog", "the store of torchrun")

from raftkv.tcpstore.endpoint import Endpoint, serve
from raftkv.tcpstore.keyspace import Namespace

__all__ = ["Endpoint", "Namespace", "serve"]
