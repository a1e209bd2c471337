"""Why the last round or the job ended. Of all failures in a world one counts, and the likeliest cause is named."""

from collections.abc import Sequence
from typing import NamedTuple

from raftkv.job_account import EVIDENCE_STEP_MS, ROUND_START_MS, SAME_ERROR, THEN, Evidence
from raftkv.pb.rendezvous import RESTORING, SAVING, STARTUP, Hang
from raftkv.server.state.jobs.config import Config
from raftkv.server.state.jobs.nodes import JobNode
from raftkv.server.state.jobs.part import Json, Stored
from raftkv.server.state.jobs.rounds import RoundPart, Rounds

MAX_NAMED = 3
"""Nodes that the reason of a round's end names."""

_SECTIONS = {STARTUP: "did not start up in", RESTORING: "did not finish restoring in", SAVING: "did not finish saving in"}


class Cause(NamedTuple):
    """Which failure ended the last world. Nodes report failures in any order, and most are consequences of one: when a worker dies, the
    others lose their connections to it. The lower of two causes is the likelier one.
    """

    kind: int
    """DIED, REPORTED or WORKER_FAILED."""
    at_ms: int = 0
    """WORKER_FAILED: as JoinRequest.failed_at_ms."""
    node: str = ""

    @property
    def after_ms(self) -> int:
        """For how long the world had run; 0: unknown."""
        return max(0, self.at_ms - ROUND_START_MS - self.evidence * EVIDENCE_STEP_MS)

    @property
    def evidence(self) -> int:
        """As raftkv.job_account.Evidence."""
        return max(0, (self.at_ms - ROUND_START_MS + EVIDENCE_STEP_MS // 2) // EVIDENCE_STEP_MS)


DIED, REPORTED, WORKER_FAILED = range(3)
"""A member's lease ended; a node or the leader reported a failure of the round; a worker failed, as its node reported when it joined again."""


class Ending(RoundPart):
    """The end of the last round. Only its reason and its places outlive the next world's beginning. The caller writes the job's head after a change."""

    def __init__(self, rounds: Rounds, stored: Stored) -> None:
        super().__init__(rounds)
        head = stored.head
        self.reason: str = head.get("reason", "")
        self.cause = Cause(*head["cause"]) if head.get("cause") else None
        """The failure that `reason` describes; None: the last world ended without a failure, or the next one has formed."""
        self.deaths: int = head.get("deaths", 0)
        """Members of the last world that have died."""
        self.same_error: Json = head.get("same_error", {})
        """The first exception that was reported in the last world, with the number of nodes that have raised it."""
        self.exceeded: str = head.get("exceeded", "")
        """The limit that has failed the job."""
        self.exit_code: int = head.get("exit_code", 0)
        """The fatal exit code of a worker that has failed the job."""
        self.places: str = head.get("places", "")
        """While the next world runs: as Standing.places."""

    @property
    def lacks_cause(self) -> bool:
        """Whether the known failure may only follow from a wait for another rank."""
        return self._config.rules >= 7 and self.cause is not None and self.cause.evidence >= Evidence.ABORT

    def after_wait(self, wait: str) -> str:
        """The reason, as the consequence of a wait. Agents of 0.5 parse its beginning and its end, so both stay."""
        if self.exceeded:
            return f"{self.exceeded}: {wait}{THEN}{self.reason.removeprefix(f'{self.exceeded}: ')}"
        beginning = "worker failed: " if self.reason.startswith("worker failed") else ""
        return f"{beginning}{wait}{THEN}{self.reason}"

    def in_next_world(self, reason: str, places: str) -> "Ending":
        return Ending(self._rounds, Stored({"reason": reason, "places": places}))

    def reopened(self, reason: str) -> "Ending":
        reason = f"{reason}; reopened" if reason else "reopened"
        return Ending(self._rounds, Stored({"reason": reason, "same_error": self.same_error}))

    def is_caused_by(self, kind: int) -> bool:
        return self.cause is not None and self.cause.kind == kind

    def record(self, reason: str, cause: Cause | None) -> None:
        """Sets why a world has ended."""
        self.replace(reason, cause)
        self.deaths = int(self.is_caused_by(DIED))

    def replace(self, reason: str, cause: Cause | None) -> None:
        self.reason, self.cause = reason, cause
        self.places = ""

    def correct(self, reason: str, cause: Cause) -> None:
        """As `replace`, but the reason still begins with the limit that has failed the job."""
        self.replace(f"{self.exceeded}: {reason}" if self.exceeded else reason, cause)

    def record_fatal_exit(self, reason: str, exit_code: int) -> None:
        """No likelier cause replaces this one."""
        self.replace(reason, None)
        self.exit_code = exit_code

    def exceed(self, limit: str, cause: Cause) -> Cause | None:
        """A limit fails the job. Returns the cause if a likelier one may still be reported."""
        if self._config.rules >= 6 and cause.kind == WORKER_FAILED:
            self.exceeded = limit
        return cause if self.exceeded else None

    def mark_counted(self) -> None:
        """The failed worker has been counted for its node, which must not happen again."""
        assert self.cause is not None, "a failure was counted"
        self.cause = self.cause._replace(kind=REPORTED)

    def add_death(self, text: str) -> bool:
        """Returns whether the reason has changed. If a rack fails, its nodes must not cost a message to all others each."""
        self.deaths += 1
        if self.deaths > MAX_NAMED + 1:
            return False
        self.reason += f", {text}" if self.deaths <= MAX_NAMED else ", and others"
        return True

    def add_missing(self, nodes: Sequence[str]) -> None:
        if nodes:
            others = ", and others" if len(nodes) > MAX_NAMED else ""
            self.reason += f"; {', '.join(nodes[:MAX_NAMED])}{others} did not join again"

    def count_error(self, member: JobNode, error: str, *, on_all_workers: bool) -> bool:
        """Compares the exception of a node of the last world with those of the others, once. Returns whether it was counted.

        If all of several nodes have raised the same one, that is the reason, and the round counts for none of them.
        """
        ranks, token = self._rounds.last.ranks, self._rounds.last_token
        if self.cause is None or self.cause.kind != WORKER_FAILED or member.error_token == token:
            return False
        same = self.same_error
        if not same or (member.node == self.cause.node and error != same["text"]):  # its peers may have reported first
            same = {"text": error, "nodes": 0, "all_workers": True}
        if not error or error != same["text"] or member.node not in ranks:
            return False
        self._nodes.record_error(member, token)
        same["nodes"] += 1
        same["all_workers"] &= on_all_workers
        self.same_error = same
        if same["nodes"] == len(ranks) > 1:
            who = "all ranks" if same["all_workers"] else "ranks on all nodes"
            self.correct(f"{who}{SAME_ERROR}{error}", Cause(REPORTED))
        return True

    def explain_by_death(self, node: str, why: str) -> bool:
        """A lost connection can fail a job before the lease of the lost node ends. Returns whether the reason has changed.

        That holds only while the node with the error is there, because after its exit a scheduler may kill the others.
        """
        if self._config.rules < 6 or self.cause is None or self.cause.evidence != Evidence.LOST_PEER:
            return False
        if node not in self._rounds.last.ranks or self.cause.node not in self._nodes.members:
            return False
        self.replace(f"{node} {why}; {self.reason}", Cause(DIED))
        return True


def reason_of(config: Config, hang: Hang) -> str:
    """The reason of a round that a hang ended."""
    if config.legacy:
        workers = f"all workers, {hang.nodes[0]} behind," if hang.whole_job else ", ".join(hang.nodes)
    elif hang.suspects:
        workers = ", ".join(hang.nodes[: hang.suspects])
    else:
        workers = "all workers" if hang.whole_job else ", ".join(hang.nodes)
    what = _SECTIONS.get(hang.section, f"did not move on from step {hang.step} for")
    return f"{workers} {what} {hang.still_ms / 1000:g} s"
