"""Why a job waits or has failed, in the words that agents, `raftkv job show`, `raftkv doctor` and the dashboard share."""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta

from raftkv._cluster.health_rules import Finding, Severity
from raftkv.pb import rendezvous as pb
from raftkv.training.round_end.compat import end_of
from raftkv.training.round_end.record import changed, sentence

STATE_NAMES = {number: name.lower() for name, number in pb.JobState.Kind.items()}
MAX_NAMED = 8
MAX_ROUNDS = 16
RERUN_ADVICE = "With --rdzv-conf rerun=true, a launch after a success or failure runs the same command again"
_STORE_TIMEOUT = re.compile(r"waiting for clients|timed out after \S+ while trying to connect to \(")
_OWN_STORE_TIMEOUT = re.compile(
    r"waiting for clients|timed out after \S+ while trying to connect to \((127\.0\.0\.1|localhost),"
)
"""torch's errors if a worker serves a TCPStore of its own, and those of other nodes look for it on their own machines."""


def state_kind(phase: pb.Phase, outcome: pb.Outcome, *, paused: bool, has_nodes: bool, is_still: bool) -> pb.JobState.Kind:
    """The one state that all views show."""
    if phase == pb.CLOSED:
        return {pb.SUCCEEDED: pb.JobState.SUCCEEDED, pb.FAILED: pb.JobState.FAILED}.get(outcome, pb.JobState.CANCELED)
    if phase == pb.FORMED:
        return pb.JobState.STANDSTILL if is_still else pb.JobState.TRAINING
    if paused:
        return pb.JobState.PAUSED
    if phase == pb.GATHERING:
        return pb.JobState.WAITING if has_nodes else pb.JobState.ABANDONED
    return pb.JobState.UNKNOWN


def state_name(status: pb.JobStatus) -> str:
    """Also for the status of a watch, which has no `state`."""
    is_still = bool(status.standstill) or status.HasField("hang")
    has_nodes = bool(status.ready or status.awaited)
    return STATE_NAMES[state_kind(status.phase, status.outcome, paused=status.paused, has_nodes=has_nodes, is_still=is_still)]


def cause_of_state(status: pb.JobStatus) -> str:
    """One line for a list of jobs."""
    if status.standstill:
        return status.standstill
    if status.HasField("hang"):
        return f"workers hang at step {status.hang.step} on {listed(status.hang.nodes)}"
    if lacks_nodes(status) and status.ready and not status.paused:
        return f"{status.ready} of {nodes_needed(status)} needed nodes are there"
    return first_cause(status)


def account(status: pb.JobStatus, history: pb.HistoryResponse) -> list[Finding]:
    """All findings about a job. They are notes, because the cluster itself works."""
    return [*why_waiting(status, history), *why_still(status), *why_failed(status)]


def why_waiting(status: pb.JobStatus, history: pb.HistoryResponse) -> Iterator[Finding]:
    """Yields nothing unless a round gathers."""
    if status.phase != pb.GATHERING or status.paused or not (status.ready or status.awaited or history.excluded):
        return
    if status.ready < nodes_needed(status):
        problem = f"waiting for nodes: {status.ready} of {nodes_needed(status)} needed are there"
    else:
        problem = f"waiting for further nodes: {status.ready} of at most {status.settings.max_nodes} are there"
    if history.joined:
        problem += f" ({listed(history.joined)})"
    if history.missing:
        problem += f"; missing since the last world: {listed(history.missing)}"
    if history.excluded:
        problem += f"; excluded: {listed(history.excluded)}"
    yield _note(status, "job-waits", problem, _end_of_wait(status))
    if status.limiting_entries and lacks_nodes(status):
        problem = f"the job keeps its size, because each rank has its own position in the data ({status.limiting_entries})"
        advice = (
            "If the loader finds its place at any size, stop all agents, and start them with"
            f" RAFTKV_UNVERIFIED='{status.limiting_entries}'."
        )
        yield _note(status, "job-keeps-size", problem, advice)
    if history.similar_jobs:
        problem = f"the same script also waits for nodes in job {listed(history.similar_jobs)}"
        yield _note(status, "job-split", problem, "If that is the same run, give all nodes the same id (--rdzv-id).")


def _end_of_wait(status: pb.JobStatus) -> str:
    if lacks_nodes(status):
        return "Start the others with the same id and endpoints, or read their logs."
    if status.handover.phase != pb.HandoverStatus.IDLE:
        return "The round forms when the survivors have handed over their state."
    if status.awaited:
        return "Nodes of the last world are still stopping their workers."
    return f"The round forms within last_call_timeout={status.settings.last_call_ms / 1000:g} s."


def why_still(status: pb.JobStatus) -> Iterator[Finding]:
    """Yields nothing while the collectives of a job go on."""
    if status.standstill:
        advice = f"A long save or evaluation looks the same. `raftkv job stacks {status.job}` shows where all ranks are now."
        yield _note(status, "job-standstill", status.standstill, advice)


def first_cause(status: pb.JobStatus | pb.RoundEnd) -> str:
    """The reason without the failure of a rank that has only waited. An error that a rank was handling stays."""
    end = end_of(status)
    if end.gave_up and not end.wait:
        return f"a rank gave up its wait for others: {status.reason}"
    if not end.wait:
        return status.reason
    text = sentence(pb.End(limit=end.limit, text=end.wait))
    if end.evidence == pb.Evidence.OTHER_HANDLER:
        text += f"; {sentence(changed(end, limit=None, wait=None))}"
    return text


def conclusion(status: pb.JobStatus, of: str = "") -> str:
    """The line about the cause. A rank that gave up its wait is none."""
    end = end_of(status)
    beginning = f"the cause{of} is unknown;" if end.gave_up and not end.wait else f"first cause{of}:"
    return f"{beginning} {first_cause(status)}"


def last_rounds(job: str, history: pb.HistoryResponse) -> list[str]:
    """A heading and a line for each round, as in `raftkv job history`; empty if no round has ended."""
    lines = [printable(f"  Round {each.round}: {each.reason}") for each in history.rounds[-MAX_ROUNDS:]]
    return [f"the last rounds of job {job}, and why they ended:", *lines] if lines else []


def why_failed(status: pb.JobStatus, *, has_master_addr: bool = False, keeps_history: bool = True) -> Iterator[Finding]:
    """Yields the problems of the network, and last the cause of a failed job.

    `has_master_addr`: as for `own_stores`. `keeps_history`: whether the cluster outlasts the job.
    """
    yield from broken_links(status)
    yield from loopback_names(status)
    yield from own_stores(status, has_master_addr=has_master_addr)
    if status.outcome == pb.FAILED and status.reason:
        if status.places:
            yield _note(status, "job-places", status.places, "")
        end = end_of(status)
        advice = f"`raftkv job history {status.job}` shows all rounds." if keeps_history and status.round > 1 else ""
        if end.evidence == pb.Evidence.LOST_PEER and not (end.wait or end.gave_up or status.link_problem):
            has_hint = status.loopback or any(own_stores(status))
            advice = "No node has reported another error" + ("." if has_hint else ", so its cause is unknown.")
        yield _note(status, "job-failed", conclusion(status), advice)


def broken_links(status: pb.JobStatus) -> Iterator[Finding]:
    """Yields what the agents' tests of their links have found."""
    if status.link_problem:
        advice = "Allow all TCP ports between the nodes, or name another interface in GLOO_SOCKET_IFNAME or NCCL_SOCKET_IFNAME."
        yield _note(status, "job-links", status.link_problem, advice)


def loopback_names(status: pb.JobStatus) -> Iterator[Finding]:
    """Yields nothing before a connection error, because NCCL works with such a name."""
    if status.loopback:
        advice = "If the workers use gloo, name the interface between the nodes in GLOO_SOCKET_IFNAME on each node."
        yield _note(status, "job-loopback", status.loopback, advice)


def own_stores(status: pb.JobStatus, *, has_master_addr: bool = False) -> Iterator[Finding]:
    """Yields the likely cause of a timeout at a store that is not the agent's. `has_master_addr`: MASTER_ADDR is known to be rank 0's."""
    text = end_of(status).text
    if _STORE_TIMEOUT.search(text):
        problem = "the workers have not met at a TCP store"
        advice = "If the script uses a fixed address, as with --dist-url tcp://, replace that with env://."
        if _OWN_STORE_TIMEOUT.search(text) and not has_master_addr:
            problem += ", and MASTER_ADDR is 127.0.0.1 on each node by default"
            advice += " If it needs a port of its own at MASTER_ADDR, add --rdzv-conf master_addr=rank0 unless that is set."
        yield _note(status, "job-master-addr", problem, advice)


def has_run_nothing(job: str, ended_s: float | None, now: float) -> str:
    """For an agent that exits with an outcome in which it had no part. `ended_s`: the seconds since the job's end, if known."""
    if ended_s is None:
        return f"this agent has run nothing, because job {job} has already ended. {RERUN_ADVICE}"
    ended = datetime.fromtimestamp(now - ended_s, UTC).astimezone()
    ago = timedelta(seconds=round(ended_s))
    return f"this agent has run nothing, because job {job} ended at {ended:%Y-%m-%d %H:%M:%S %Z} ({ago} ago). {RERUN_ADVICE}"


def nodes_needed(status: pb.JobStatus) -> int:
    """The size of the smallest world."""
    return min(status.sizes, default=status.settings.min_nodes)


def lacks_nodes(status: pb.JobStatus) -> bool:
    """Whether the open round cannot form without further nodes."""
    return status.phase == pb.GATHERING and status.ready + status.awaited < nodes_needed(status)


def line_of(finding: Finding) -> str:
    """For a log or a terminal."""
    return printable(f"{finding.problem}. {finding.advice}" if finding.advice else finding.problem)


def printable(text: str) -> str:
    """Escapes line breaks, and whatever a terminal would execute."""
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def listed(names: Sequence[str]) -> str:
    """The first few names."""
    return ", ".join(names[:MAX_NAMED]) + (", and others" if len(names) > MAX_NAMED else "")


def _note(status: pb.JobStatus, check: str, problem: str, advice: str) -> Finding:
    return Finding(severity=Severity.NOTE, check=check, subject=f"job {status.job}", problem=problem, advice=advice)
