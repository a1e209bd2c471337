"""Reads the rows of jobs that releases up to 0.6 have stored. No other module parses a reason.

They have a sentence in place of a record. It is read from its beginning, so the free text at its end does not change its kind.
All rows add the level of evidence to the time of a failure.
"""

import re

from raftkv.pb.rendezvous import End, Evidence, RoundEnd, Standing
from raftkv.training.round_end.record import EVENTS, LIMITS, LOSSES, changed

ROUND_START_MS = 1 << 41
"""Times of failures count from the moment at which the node got its rank, so that no clocks are compared. This is that moment."""
EVIDENCE_STEP_MS = 1 << 38
"""In a row, each level of weaker evidence counts as this much later."""
CONNECTION_ERROR = " after a connection error"
HANDLING = ", while handling"
"""In the text of a worker's failure."""

_PARTS = {
    "node": "(?P<node>(?:(?![:;,] ).){1,255}?)",
    "text": "(?P<text>.*)",
    "detail": "(?:: (?P<text>.*))?",
    "ranks": "(?:(?P<on_all_workers>all ranks)|ranks on all nodes)",
}
_WAIT = re.compile(r"(worker failed: |more than \d+ restarts: |no progress in \d+ rounds: )?(\d+ ranks? waited .*)", re.DOTALL)
_EVIDENCE = {CONNECTION_ERROR: Evidence.LOST_PEER, HANDLING: Evidence.OTHER_HANDLER, ", SIGABRT": Evidence.ABORT}
_TEXT_KINDS = {
    End.PLANNED_STOP: r"(stopped|paused)( after step \d+)?([,:;] |$)",
    End.HANG: r"[^:]* did not (move on from step|start up in|finish \w+ in) ",
}


def end_of(source: Standing | RoundEnd) -> End:
    """The record of a status or a round, whichever version has stored it."""
    return source.end if source.end.kind else from_sentence(source.reason)


def from_sentence(reason: str) -> End:
    """As much as the sentence shows."""
    if reason == "reopened" or reason.endswith("; reopened"):
        return changed(_without_reopening(reason.rpartition("; ")[0]), reopened=True)
    return _without_reopening(reason)


def _without_reopening(reason: str) -> End:
    end = with_limit(reason)
    text, end.text = end.text, ""
    if found := _wait_in(text):
        end.wait, text = found[2], text.partition("; then ")[2]
    if found := re.search(r"; ([^;:]*?)(, and others)? did not join again$", text):
        text, end.more_missing = text[: found.start()], bool(found[2])
        end.missing.extend(found[1].split(", "))
    losses, _, consequence = text.partition("; ")
    first, *others = map(_event, losses.removesuffix(", and others").split(", "))
    if first.kind not in LOSSES:
        end.MergeFrom(_event(text))
        return end
    end.MergeFrom(changed(first, others=others, more_others=losses.endswith(", and others")))
    if consequence:
        failure = with_limit(consequence)
        end.consequence.CopyFrom(changed(_event(failure.text), limit=failure.limit))
    return end


def _event(text: str) -> End:
    for kind, words in EVENTS.items():
        if found := re.fullmatch(words.format(**_PARTS), text, re.DOTALL):
            parts = found.groupdict()
            end = End(
                kind=kind, node=parts.get("node"), text=parts.get("text"), on_all_workers=bool(parts.get("on_all_workers"))
            )
            if kind in {End.WORKER_FAILED, End.NODE_FAILED}:
                summary = end.text.partition(": ")[0]  # the exception follows it
                end.evidence = next((level for mark, level in _EVIDENCE.items() if mark in summary), Evidence.ERROR)
            return end
    return End(kind=next((kind for kind, pattern in _TEXT_KINDS.items() if re.match(pattern, text)), End.UNKNOWN), text=text)


# --- Members call the following functions while they apply entries, so their results must never change.


def with_limit(reason: str) -> End:
    """A record with the limit at the beginning of a sentence, and the rest as its text."""
    for kind, words in LIMITS.items():
        if found := re.match(words.format("([1-9][0-9]{0,8})") + ": ", reason):
            return End(limit=End.Limit(kind=kind, count=int(found[1])), text=reason[found.end() :])
    return End(text=reason)


def _wait_in(reason: str) -> re.Match[str] | None:
    wait, then, _ = reason.partition("; then ")
    return _WAIT.match(wait) if then else None


def add_evidence(at_ms: int, evidence: int) -> int:
    """Returns `failed_at_ms` as a row has it."""
    return at_ms + evidence * EVIDENCE_STEP_MS


def split_evidence(failed_at_ms: int) -> tuple[int, int]:
    """Undoes `add_evidence`. Returns the evidence and the time, which sort as their sum does."""
    evidence = max(0, (failed_at_ms - ROUND_START_MS + EVIDENCE_STEP_MS // 2) // EVIDENCE_STEP_MS)
    return evidence, failed_at_ms - evidence * EVIDENCE_STEP_MS
