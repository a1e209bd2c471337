"""Which nodes test their connections, and what the results mean.

Each node tests the one with the next rank, and reports only a failure. The first failed pair and two further nodes then form a
panel, in which each tests all others. So a healthy job costs no request, and a broken one at most a few for each node.
The panel outlasts rounds, which may be shorter than a test, and ends when one of its nodes leaves.
"""

from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from raftkv.pb.rendezvous import SUCCEEDED, LinkTest
from raftkv.server.state.jobs.job import Job, JobNode

PANEL_SIZE = 4
MAX_ERROR = 200


class Verdict(NamedTuple):
    """As Standing.link_problem and Standing.unreachable_node."""

    problem: str = ""
    node: str = ""


def partners(job: Job, node: str) -> list[JobNode]:
    """The nodes that one should test. Those that have left or have no link stay untested."""
    if node in job.links:
        return [job.members[name] for name in job.links if name != node and _has_link(job, name)]
    world = job.world
    if world is None or node not in world.ranks:
        return []
    neighbour = job.members.get(world.nodes[(world.ranks[node] + 1) % len(world.nodes)])
    return [neighbour] if neighbour is not None and neighbour.link and neighbour.node != node else []


def testers(job: Job, node: str) -> list[str]:
    """The nodes whose partners may change when this one comes or leaves."""
    names = list(job.links) if node in job.links else []
    if job.world is not None and node in job.world.ranks:
        names.append(job.world.nodes[job.world.ranks[node] - 1])
    return names


def record(job: Job, node: str, tests: Sequence[LinkTest]) -> bool:
    """Takes the results of a node, unless its partners have changed meanwhile. Returns whether the job has changed."""
    expected = [(each.node, each.link) for each in partners(job, node)]
    if not _has_link(job, node) or not tests or [(each.node, each.link) for each in tests] != expected:
        return False
    errors = {each.node: f"{each.link}: {each.error}"[:MAX_ERROR] if each.error else "" for each in tests}
    if not job.links and tests[0].error:
        job.links = _panel(job, node)
    if node not in job.links or job.links[node] == errors:
        return False
    job.links[node] = errors
    if _is_complete(job) and not any(any(each.values()) for each in job.links.values()):
        job.links = {}
    return True


def verdict(job: Job) -> Verdict:
    """Empty until the whole panel has reported, and for workers that evidently need none of the failed links."""
    works = job.outcome == SUCCEEDED or job.step > job.step_at_forming or job.goodput.started_token == job.last_token
    failed = [(node, partner, error) for node, errors in job.links.items() for partner, error in errors.items() if error]
    if works or not failed or not _is_complete(job):
        return Verdict()
    node, partner, error = failed[0]
    example = f"{node} cannot connect to {partner} at {error}"
    pairs = {frozenset(each[:2]) for each in failed}
    if len(pairs) == 1:
        return Verdict(f"{example}; the other direction {'fails too' if len(failed) > 1 else 'works'}")
    for suspect in job.links:
        if all(suspect in pair for pair in pairs):
            return Verdict(f"the links of {suspect} fail with {len(pairs)} nodes that reach each other: {example}", suspect)
    size = len(job.links)
    if len(pairs) == size * (size - 1) // 2:
        return Verdict(f"the links between all {size} tested nodes fail, as behind a firewall: {example}")
    return Verdict(f"{len(pairs)} links between {size} tested nodes fail: {example}")


def loopback_of(members: Sequence[JobNode]) -> str:
    """Standing.loopback for a new world. On a single machine, a loopback address does no harm."""
    found = next((each.loopback for each in members if each.loopback), "")
    if found and len({(each.machine, each.link.rpartition(":")[0]) for each in members}) > 1:
        return found
    return ""


def _has_link(job: Job, node: str) -> bool:
    return node in job.members and bool(job.members[node].link)


def _is_complete(job: Job) -> bool:
    return all(len(errors) == len(job.links) - 1 for errors in job.links.values())


def _panel(job: Job, first: str) -> dict[str, dict[str, str]]:
    assert job.world is not None, "only the nodes of a world have neighbours"
    rank = job.world.ranks[first]
    ring = [node for node in chain(job.world.nodes[rank:], job.world.nodes[:rank]) if _has_link(job, node)]
    return {node: {} for node in ring[:PANEL_SIZE]}
