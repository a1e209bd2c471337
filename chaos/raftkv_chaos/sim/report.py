"""Writes the folder of a failing case."""

import json
from dataclasses import replace
from pathlib import Path

from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.run import SeedResult
from raftkv_jepsen import page
from raftkv_jepsen.history import HistoryWriter, freeze, pair
from raftkv_jepsen.verdict import Finding, Validity, Verdict

CASE = "case.json"


def write_report(folder: Path, case: Case, result: SeedResult) -> None:
    """Writes the files that docs/internals/failed-seeds.md describes. `result` must have its history and its log (`Case.run(keep=True)`)."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / CASE).write_text(case.to_json() + "\n", encoding="utf-8")
    (folder / "verdict.json").write_text(json.dumps(_verdict(case, result, folder), indent=1) + "\n", encoding="utf-8")
    assert result.setup is not None, "a result has its setup"
    lines = [repr(result.setup.knobs), repr(result.setup.traffic), f"window_bytes = {result.setup.window_bytes}"]
    lines += [f"{name} = {value}" for name, value in {**result.setup.thresholds, **result.setup.limits}.items()]
    lines.append(f"clients that ran: {', '.join(result.clients)}")
    lines += [fault.describe() for fault in result.setup.schedule.faults]
    (folder / "faults.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
    history = folder / "history.jsonl"
    history.unlink(missing_ok=True)
    with HistoryWriter(history) as writer:
        for event in result.history:
            writer.write(event)
    log = "".join(json.dumps({"f": f, "value": value}) + "\n" for f, value in result.log)
    (folder / "log.jsonl").write_text(log, encoding="utf-8")
    (folder / "nodes.log").write_text(result.node_logs, encoding="utf-8")
    (folder / "messages.log").write_text(result.messages, encoding="utf-8")
    (folder / "report.html").write_text(_page(case, result), encoding="utf-8")


def _verdict(case: Case, result: SeedResult, folder: Path) -> dict[str, object]:
    return {
        "verdict": result.verdict,
        "found_by": result.found_by,
        "text": result.text,
        "at_s": result.at_s or next((each.end_time or each.call_time for each in reversed(result.operations)), 0.0),
        "again": case.command(folder / CASE),
        "trace": result.trace,
        "counts": result.counts,
        "figures": result.figures,
        "injected": result.injected,
    }


def _page(case: Case, result: SeedResult) -> str:
    history = pair(replace(event, value=freeze(event.value)) for event in result.history)
    history.places = [f"line {number}" for number in range(1, len(history.events) + 1)]
    finding = Finding(result.found_by, result.text, result.operations)
    verdict = Verdict(Validity.VIOLATION, [finding], dict(result.counts), dict(result.figures))
    return page.render(f"simulated seed {case.seed}", history, verdict, result.at_s or None, log="nodes.log")
