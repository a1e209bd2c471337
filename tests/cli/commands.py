"""Runs commands of raftkv, and those that its messages advise."""

import re
import shlex
import shutil

from tests.harness.preloaded import run_raftkv


def raftkv(nodes, *arguments, code=0, **options):
    """Runs a command at these nodes, checks its exit code unless that is None, and returns all that it printed."""
    endpoints = ["--endpoints", ",".join(node.endpoint for node in nodes)] if nodes else []
    done = run_raftkv(*endpoints, *arguments, **options)
    printed = (done.stdout + done.stderr).decode()
    assert code in {None, done.returncode}, printed
    return printed


def follow_advice(nodes, message, **options):
    """Runs the first `raftkv ...` of a message."""
    for command in re.search("`(raftkv .*?)`", message)[1].split(" && "):
        raftkv(nodes, *shlex.split(command)[1:], **options)


def restart(node, *flags):
    """Starts a node again, with flags that override its earlier ones."""
    if node.process.running:
        node.kill()
    node.process = type(node.process)(node.name, [*node.process.command, *map(str, flags)], log=node.log)
    node.start()


def restore(cluster, file, *flags):
    """Restores all members of a cluster from a snapshot, and starts them."""
    members = ",".join(f"{node.name}={node.peer_url}" for node in cluster.nodes)
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.data)
    for node in cluster.nodes:
        member = ("--name", node.name, "--data-dir", node.data, "--initial-advertise-peer-urls", node.peer_url)
        raftkv([], "snapshot", "restore", file, *member, "--initial-cluster", members, *flags)
    for node in cluster.nodes:
        node.start()
    cluster.wait_ready()
