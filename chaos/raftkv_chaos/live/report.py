"""Writes the results of a run: report.html, verdicts.json for programs, and lines for the terminal."""

import json
from collections.abc import Iterator
from html import escape
from pathlib import Path

from raftkv_chaos.live import charts
from raftkv_chaos.live.figures import RunStatistics
from raftkv_chaos.live.run import RunOutcome
from raftkv_chaos.live.workloads import WORKLOADS
from raftkv_jepsen import page
from raftkv_jepsen.formats.json_events import read_events
from raftkv_jepsen.history import pair
from raftkv_jepsen.verdict import Validity, Verdict

SHOWN = 10
COUNTS = {
    "answered": "operations that got a response",
    "open": "operations whose outcome is unknown",
    "parts": "groups of keys that share no operation, and were checked separately",
    "undecided parts": "parts for which the search ran out of time",
    "bounded": "reads with a bound on their staleness",
    "past": "reads at an earlier revision",
    "dependencies": "orders between transactions that their results prove",
    "behind": "watches that had not reached the last write at the end",
    "ownerships": "times that a client held a lock or led an election",
    "promises": "grants and renewals of leases",
    "last write": "the revision of the write that followed the last fault",
    "lines": "lines of the members' logs that were searched for crashes",
    "known of this version": "violations that this version of etcd is known to have",
}
"""The counts whose names do not explain them."""
STYLE = """
:root { color-scheme: light dark; --paper: #fff; --ink: #1a1a1a; --soft: #777; --line: #ddd; --fault: #f5a62333; --gap: #d62f2f44;
  --write: #1f6feb; --read: #2da44e; --bad: #d62f2f; --good: #2da44e; --odd: #b58105; }
@media (prefers-color-scheme: dark) { :root { --paper: #15181c; --ink: #e6e6e6; --soft: #999; --line: #333; --fault: #f5a62340;
  --gap: #ff5c5c50; --write: #58a6ff; --read: #3fb950; --bad: #ff5c5c; --good: #3fb950; --odd: #d29922; } }
body { background: var(--paper); color: var(--ink); font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 70rem;
  padding: 0 1rem; }
.ok { color: var(--good); } .violation { color: var(--bad); } .unknown { color: var(--odd); } .soft { color: var(--soft); }
table { border-collapse: collapse; } td, th { padding: .15rem .9rem .15rem 0; text-align: left; vertical-align: top; }
td.number { text-align: right; } svg { width: 100%; height: auto; } code { font-size: 13px; overflow-wrap: anywhere; }
"""


def write(outcome: RunOutcome) -> Path:
    """Writes all files into the run's folder, and returns the path of the report."""
    folder = outcome.options.folder
    (folder / "verdicts.json").write_text(json.dumps(_facts(outcome), indent=2) + "\n", encoding="utf-8")
    if outcome.options.access is None:
        (folder / "schedule.json").write_text(outcome.schedule.to_json() + "\n", encoding="utf-8")
    pictures = {}
    if outcome.figures is not None:
        pictures = {"latency": charts.latency(outcome.figures), "throughput": charts.throughput(outcome.figures)}
        for name, picture in pictures.items():
            (folder / f"{name}.svg").write_text(picture, encoding="utf-8")
    pages = dict(_pages(outcome, folder))
    report = folder / "report.html"
    report.write_text("\n".join(_page(outcome, pictures, pages)), encoding="utf-8")
    return report


def lines(outcome: RunOutcome) -> Iterator[str]:
    """Returns the summary for the terminal."""
    for name, verdict in outcome.verdicts.items():
        counts = ", ".join(f"{count} {name}" for name, count in verdict.counts.items())
        yield f"{name:<10} {verdict.validity:<10} {counts}"
        yield from (f"           {finding}" for finding in verdict.findings[:SHOWN])
    for name, reason in outcome.skipped.items():
        yield f"skipped: {name}: {reason}"
    if outcome.figures is not None:
        yield from _statistics(outcome.figures)
    yield from _warnings(outcome)
    yield outcome.validity.value


def _warnings(outcome: RunOutcome) -> Iterator[str]:
    """Only the registers and lists keep to a rate; the other workloads mostly wait for locks and leases."""
    options = outcome.options
    wanted = options.rate * sum(WORKLOADS[name].rate for name in options.workloads if name in {"register", "append"})
    if outcome.figures is not None and (reached := outcome.figures.highest_rate) < wanted / 2:
        yield (
            f"warning: --rate {options.rate:g} was not reached: at most {reached} operations ended in one second."
            " Each client waits for its response, so a busy machine or a slow disk limits the rate."
        )


def _statistics(figures: RunStatistics) -> Iterator[str]:
    for title, writes in (("writes", True), ("reads", False)):
        p50, p99 = (figures.percentile_ms(share, writes=writes) for share in (0.5, 0.99))
        count = sum(point.writes is writes for point in figures.points)
        yield f"{count} {title}: median {p50:.1f} ms, 99 % {p99:.1f} ms"
    yield f"{len(figures.failed)} without a response"
    yield "longest time without an acknowledged write:"
    yield from (f"  {gap.seconds:6.2f} s  {gap.name}" for gap in figures.gaps)


def _facts(outcome: RunOutcome) -> dict[str, object]:
    figures, options = outcome.figures, outcome.options
    return {
        "validity": outcome.validity,
        "target": options.target.name,
        "seed": options.seed,
        "seconds": options.seconds,
        "nodes": options.nodes,
        "network": "namespaces" if options.namespaces else "relays",
        **({} if options.access is None else {"network": "own", "prefix": options.access.prefix}),
        "interrupted": outcome.interrupted,
        "longest_stall_s": round(outcome.longest_stall_s, 4),
        "not_done": outcome.skipped,
        "verdicts": {name: _verdict(verdict) for name, verdict in outcome.verdicts.items()},
        "gaps": []
        if figures is None
        else [{"fault": gap.name, "begin_s": gap.begin, "seconds": gap.seconds} for gap in figures.gaps],
        "latency_ms": {} if figures is None else {f"p{share}": figures.percentile_ms(share / 100) for share in (50, 90, 99)},
    }


def _verdict(verdict: Verdict) -> dict[str, object]:
    findings = [str(finding) for finding in verdict.findings]
    return {"validity": verdict.validity, "counts": verdict.counts, "rates": verdict.rates, "findings": findings}


def _pages(outcome: RunOutcome, folder: Path) -> Iterator[tuple[str, str]]:
    """Writes a page with a time line for each history that has a violation."""
    for name, verdict in outcome.verdicts.items():
        path = folder / "history" / f"{name}.jsonl"
        if verdict.validity is Validity.VIOLATION and path.exists():
            history = pair(read_events(path.read_text(encoding="utf-8"), skipped=[]))
            history.places = [f"line {number}" for number in range(1, len(history.events) + 1)]
            (folder / f"{name}.html").write_text(page.render(name, history, verdict), encoding="utf-8")
            yield name, f"{name}.html"


def _page(outcome: RunOutcome, pictures: dict[str, str], pages: dict[str, str]) -> Iterator[str]:
    options, validity = outcome.options, outcome.validity
    network = "network namespaces" if options.namespaces else "relays"
    title, cluster = f"{options.target.name}, seed {options.seed}", f"{options.nodes} members behind {network}"
    faults = ", ".join(options.nemeses) or "no faults"
    if options.access is not None:
        title, cluster = "Game day", escape(f"{', '.join(options.access.endpoints)}, keys below {options.access.prefix}")
        faults = "the operator's faults"
    yield f'<!doctype html><html lang="en"><head><meta charset="utf-8"><title>{title}: {validity}</title><style>{STYLE}</style>'
    yield f'</head><body><h1>{title}: <span class="{validity}">{validity}</span></h1>'
    cut = " It was interrupted." if outcome.interrupted else ""
    yield f"<p>{cluster}, {options.seconds:g} s of {', '.join(options.workloads)}, under "
    yield f"{faults}.{cut} The test driver itself was suspended for at most {outcome.longest_stall_s:.2f} s.</p>"
    yield from (f'<p class="unknown">{escape(warning)}</p>' for warning in _warnings(outcome))
    yield from _verdicts(outcome, pages)
    yield from _crashes(outcome)
    if outcome.figures is not None:
        yield from _numbers(outcome.figures)
    for name, picture in pictures.items():
        yield f'<h2>{name.capitalize()}</h2><p class="soft">Blue: writes; green: reads; red: no response. Numbered bands: the faults in the table above; red band: the longest time without an acknowledged write.</p>{picture}'
    yield from (f"<p class=soft>Skipped: {escape(name)}: {escape(reason)}</p>" for name, reason in outcome.skipped.items())
    yield "</body></html>\n"


def _verdicts(outcome: RunOutcome, pages: dict[str, str]) -> Iterator[str]:
    yield "<h2>Verdicts</h2><table><tr><th>check</th><th>verdict</th><th>counts</th></tr>"
    for name, verdict in outcome.verdicts.items():
        counts = ", ".join(f"{name}: {count:,}" for name, count in verdict.counts.items())
        counts += "".join(f", {name}: {rate:.3g}" for name, rate in verdict.rates.items())
        shown = f'<a href="{pages[name]}">{name}</a>' if name in pages else name
        yield f'<tr><td>{shown}</td><td class="{verdict.validity}">{verdict.validity}</td><td>{escape(counts)}</td></tr>'
        for finding in verdict.findings[:SHOWN]:
            yield f'<tr><td></td><td colspan="2"><code>{escape(str(finding))}</code></td></tr>'
    yield '</table><p class="soft">'
    shown_counts = {name for verdict in outcome.verdicts.values() for name in verdict.counts}
    yield from (f"<b>{name}</b>: {meaning}.<br>" for name, meaning in COUNTS.items() if name in shown_counts)
    yield "</p>"


def _crashes(outcome: RunOutcome) -> Iterator[str]:
    if not outcome.crashes:
        return
    yield "<h2>Crashes</h2><table><tr><th>time</th><th>member</th><th>event</th><th>log</th></tr>"
    for crash in sorted(outcome.crashes, key=lambda each: each.at_s):
        log = escape(crash.log.relative_to(outcome.options.folder).as_posix())
        yield f'<tr><td class="number">{crash.at_s:.2f} s</td><td>{escape(crash.member)}</td>'
        yield f'<td><code>{escape(crash.text)}</code></td><td><a href="{log}">{log}</a>, line {crash.line}</td></tr>'
    yield "</table>"


def _numbers(figures: RunStatistics) -> Iterator[str]:
    yield "<h2>Figures</h2><table><tr><th></th><th>responses</th><th>median</th><th>99 %</th></tr>"
    for title, writes in (("writes", True), ("reads", False)):
        p50, p99 = (figures.percentile_ms(share, writes=writes) for share in (0.5, 0.99))
        count = sum(point.writes is writes for point in figures.points)
        yield f'<tr><td>{title}</td><td class="number">{count}</td><td class="number">{p50:.1f} ms</td><td class="number">{p99:.1f} ms</td></tr>'
    yield f'<tr><td>no response</td><td class="number">{len(figures.failed)}</td></tr></table>'
    yield "<h2>Longest time without an acknowledged write</h2><table>"
    for number, gap in enumerate(figures.gaps):
        yield f'<tr><td class="number">{number or ""}</td><td>{escape(gap.name)}</td><td class="number">{gap.seconds:.2f} s</td></tr>'
    yield "</table>"
