"""Converts the changes that a watch reported into the log that the checkers replay, and checks that replaying it gives the same
rows.
"""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from raftkv.pb import kv
from raftkv_chaos.live.change_recorder import Changes
from raftkv_chaos.live.compactions import LoggedCompaction
from raftkv_chaos.live.recording_client import row
from raftkv_jepsen.replay import Replay, committed_request
from raftkv_jepsen.verdict import Finding

FIRST = 2
"""The revision of the first write to an empty store."""
Line = dict[str, Any]


class CommittedLog:
    """The committed log of a run up to revision `last`. `shared`: other clients use the store, so the log has gaps."""

    def __init__(
        self, changes: Changes, last: int, compactions: Sequence[LoggedCompaction] = (), *, shared: bool = False
    ) -> None:
        self.changes = {revision: events for revision, events in sorted(changes.items()) if revision <= last}
        self.last = last
        self.lines = list(_lines(self.changes, compactions, shared=shared))
        self.replay = Replay(committed_request(line) for line in self.lines)

    def write(self, path: Path) -> None:
        """Writes the file for `raftkv-jepsen --log`."""
        path.write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in self.lines), encoding="utf-8")

    def findings(self) -> list[Finding]:
        """Contradictions within the log: missing revisions, and rows that do not follow from the earlier changes."""
        expected_revisions = () if self.replay.gaps else range(FIRST, self.last + 1)
        missing = [revision for revision in expected_revisions if revision not in self.changes]
        if missing:
            return [Finding("missing revision", f"the watch from the first revision did not report {_some(missing)}")]
        findings = []
        reported = [event for events in self.changes.values() for event in events]
        made = {(change.revision, change.key): change for change in self.replay.changes}
        for event in reported:
            change = made.pop((event.kv.mod_revision, event.kv.key.decode()), None)
            expected = None if change is None or change.row is None else list(change.row)
            if change is None or (event.type == kv.Event.PUT and expected != row(event.kv)):
                findings.append(Finding("row", f"{row(event.kv)} instead of {expected} at revision {event.kv.mod_revision}"))
        return findings


def _some(revisions: Sequence[int]) -> str:
    return ", ".join(map(str, revisions[:10])) + (f" and {len(revisions) - 10} more" if len(revisions) > 10 else "")


def _lines(changes: Changes, compactions: Sequence[LoggedCompaction], *, shared: bool) -> Iterator[Line]:
    leases: set[int] = set()
    for revision, events in changes.items():
        if shared and revision - 1 not in changes:
            yield {"f": "gap", "value": {"revision": revision - 1}}
        for event in events:
            if event.kv.lease and event.kv.lease not in leases:
                leases.add(event.kv.lease)
                yield {"f": "lease_grant", "value": {"id": event.kv.lease}}
        yield line_of(events) | {"observed": True}
        yield from ({"f": "compact", "value": {"revision": target}} for place, target in compactions if place == revision)


def line_of(events: Sequence[kv.Event]) -> Line:
    """Returns a request that has the effect of the events of one revision."""
    steps = [_step(event) for event in events]
    if len(steps) == 1:
        return {"f": steps[0][0], "value": steps[0][1]}
    return {"f": "txn", "value": {"success": steps}}


def _step(event: kv.Event) -> tuple[str, Line]:
    key = event.kv.key.decode()
    if event.type == kv.Event.DELETE:
        return "delete", {"key": key}
    return "put", {"key": key, "value": event.kv.value.decode(), "lease": event.kv.lease}
