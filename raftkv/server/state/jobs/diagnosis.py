"""What a job shows about its trouble: hung workers, a request for stacks, and the tests of its links.

Each node tests the one with the next rank, and reports only a failure. The first failed pair and two further nodes then form a
panel, in which each tests all others. So a healthy job costs no request, and a broken one at most a few for each node.
The panel outlasts rounds, which may be shorter than a test, and ends when one of its nodes leaves.
"""

from collections.abc import Sequence
from itertools import chain
from typing import NamedTuple

from raftkv.pb.rendezvous import CLOSED, SUCCEEDED, Hang, LinkTest
from raftkv.server.state.jobs.nodes import JobNode
from raftkv.server.state.jobs.part import Json, Stored
from raftkv.server.state.jobs.progress import Progress
from raftkv.server.state.jobs.rounds import RoundPart, Rounds

PANEL_SIZE = 4
MAX_ERROR = 200


class Verdict(NamedTuple):
    """As Standing.link_problem and Standing.unreachable_node."""

    problem: str = ""
    node: str = ""


class Diagnosis(RoundPart):
    """That of the last world. It only observes: no other part reads it."""

    def __init__(self, rounds: Rounds, stored: Stored) -> None:
        super().__init__(rounds)
        head = stored.head
        self.hang = Hang(**head["hang"]) if head.get("hang") else None
        """Hung workers of the running world, as the leader detected them."""
        self.stacks_lease: int = head.get("stacks_lease", 0)
        self.loopback: str = head.get("loopback", "")
        self.links: dict[str, dict[str, str]] = head.get("links", {})
        """The panel: for each of its nodes, the errors by partner."""

    def in_next_world(self, members: Sequence[JobNode]) -> Diagnosis:
        """On a single machine, a loopback address does no harm."""
        loopback = next((each.loopback for each in members if each.loopback), "")
        if loopback and len({(each.machine, each.link.rpartition(":")[0]) for each in members}) == 1:
            loopback = ""
        return Diagnosis(self._rounds, Stored({"links": self.links, "loopback": loopback}))

    def reopened(self) -> Diagnosis:
        return Diagnosis(self._rounds, Stored({"stacks_lease": self.stacks_lease, "loopback": self.loopback}))

    def record_hang(self, hang: Hang | None) -> None:
        self.hang = hang

    def hang_row(self) -> Json | None:
        if (hang := self.hang) is None:
            return None
        return {
            "nodes": list(hang.nodes),
            "workers": hang.workers,
            "whole_job": hang.whole_job,
            "step": hang.step,
            "still_ms": hang.still_ms,
            **({"section": hang.section, "suspects": hang.suspects} if hang.section or hang.suspects else {}),
        }

    def request_stacks(self, lease: int) -> None:
        self.stacks_lease = lease
        self.publish()

    # --- links -----------------------------------------------------------------------------------------------------

    def partners(self, node: str) -> list[JobNode]:
        """The nodes that one should test. Those that have left or have no link stay untested."""
        members, world = self._nodes.members, self._rounds.world
        if node in self.links:
            return [members[name] for name in self.links if name != node and self._has_link(name)]
        if world is None or node not in world.ranks:
            return []
        neighbour = members.get(world.nodes[(world.ranks[node] + 1) % len(world.nodes)])
        return [neighbour] if neighbour is not None and neighbour.link and neighbour.node != node else []

    def notify_testers(self, node: str) -> None:
        """Notifies the nodes whose partners may change when this one comes or leaves."""
        world = self._rounds.world
        for tester in self.links if node in self.links else ():
            self.notify(tester)
        if world is not None and node in world.ranks:
            self.notify(world.nodes[world.ranks[node] - 1])

    def forget(self, member: JobNode) -> None:
        """A node has left."""
        if member.link:
            self.notify_testers(member.node)
        if member.node in self.links and self._rounds.phase != CLOSED:
            self.links = {}
            self.publish()

    def record_tests(self, node: str, tests: Sequence[LinkTest]) -> None:
        """Takes the results of a node, unless its partners have changed meanwhile."""
        expected = [(each.node, each.link) for each in self.partners(node)]
        if not self._has_link(node) or not tests or [(each.node, each.link) for each in tests] != expected:
            return
        errors = {each.node: f"{each.link}: {each.error}"[:MAX_ERROR] if each.error else "" for each in tests}
        if not self.links and tests[0].error:
            self.links = self._panel(node)
        if node not in self.links or self.links[node] == errors:
            return
        self.links[node] = errors
        if self._is_complete() and not any(any(each.values()) for each in self.links.values()):
            self.links = {}
        self.publish()

    def verdict(self, progress: Progress) -> Verdict:
        """Empty until the whole panel has reported, and for workers that evidently need none of the failed links."""
        has_stepped = progress.step > progress.step_at_forming or progress.goodput.started_token == self._rounds.last_token
        failed = [(node, partner, error) for node, errors in self.links.items() for partner, error in errors.items() if error]
        if has_stepped or self._rounds.outcome == SUCCEEDED or not failed or not self._is_complete():
            return Verdict()
        node, partner, error = failed[0]
        example = f"{node} cannot connect to {partner} at {error}"
        pairs = {frozenset(each[:2]) for each in failed}
        if len(pairs) == 1:
            return Verdict(f"{example}; the other direction {'fails too' if len(failed) > 1 else 'works'}")
        for suspect in self.links:
            if all(suspect in pair for pair in pairs):
                return Verdict(f"the links of {suspect} fail with {len(pairs)} nodes that reach each other: {example}", suspect)
        size = len(self.links)
        if len(pairs) == size * (size - 1) // 2:
            return Verdict(f"the links between all {size} tested nodes fail, as behind a firewall: {example}")
        return Verdict(f"{len(pairs)} links between {size} tested nodes fail: {example}")

    def _has_link(self, node: str) -> bool:
        return node in self._nodes.members and bool(self._nodes.members[node].link)

    def _is_complete(self) -> bool:
        return all(len(errors) == len(self.links) - 1 for errors in self.links.values())

    def _panel(self, first: str) -> dict[str, dict[str, str]]:
        world = self._rounds.world
        assert world is not None, "only the nodes of a world have neighbours"
        rank = world.ranks[first]
        ring = [node for node in chain(world.nodes[rank:], world.nodes[:rank]) if self._has_link(node)]
        return {node: {} for node in ring[:PANEL_SIZE]}
