"""Runs commands of raftkv, and those that its messages advise."""

import re
import shlex
import shutil
import textwrap

from tests.harness.preloaded import run_raftkv
from tests.project.docs.pages import FENCE, page_named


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


def blocks_of(page: str, heading: str, language: str) -> list[str]:
    section = page_named(page).read_text().partition(f"# {heading}\n")[2].partition("\n## ")[0]
    return [textwrap.dedent(found[3]) for found in FENCE.finditer(section) if found[2] == language]


def commands(page: str, heading: str) -> list[list[str]]:
    """The commands of a section, in order."""
    text = "".join(blocks_of(page, heading, "bash")).replace("\\\n", " ")
    return [words for line in text.splitlines() if (words := shlex.split(line, comments=True))]


def add_learner(cluster):
    node = cluster._node(len(cluster.nodes) + 1, cluster.directory)
    raftkv(cluster.nodes, "member", "add", node.name, f"--peer-urls={node.peer_url}", "--learner")
    cluster.nodes.append(node)
    node.process = cluster.process_type(node.name, [*cluster._command(node), "--initial-cluster-state=existing"], log=node.log)
    node.start()
    cluster.wait_until(lambda: node.client_url in raftkv(cluster.nodes, "member", "list"))
    return node
