"""Starts members with and without their data."""

import shutil

from raftkv.pb import rpc

EXIT_S = 30.0
AUTO = "--initial-cluster-state=auto"


def wait_for_line(cluster, nodes, text):
    for node in nodes:
        cluster.wait_until(lambda node=node: text in node.log.read_text(), text, watched=node, timeout_s=EXIT_S)


def start(cluster, node, *flags):
    """Starts a node with more flags than the cluster's; of two equal ones the last counts."""
    node.process = cluster.process_type(node.name, [*cluster._command(node), *flags], log=node.log)
    node.start()


def lose(*nodes):
    for node in nodes:
        node.process.end()
        shutil.rmtree(node.data)


def keys(node):
    response = node.caller.ask(rpc.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True, serializable=True))
    return [row.key for row in response.kvs]
