"""The report of a verdict: a self-contained HTML file, in light and dark.

Each process has a row, and each operation a bar from its call to its end. Above them are lanes for the time, the leader and the faults.
The operations of the first finding are red, and the page opens at the last of them; a finding without operations has a red line at its
time. If there is a longest linearizable prefix, its operations are highlighted and numbered in the order that explains them. Only the
part of a long history around the failure is drawn.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from html import escape
from itertools import pairwise

from raftkv_jepsen.history import LEADER, FaultPeriod, History, Operation, Process, as_json, count_operations, message_at
from raftkv_jepsen.verdict import Verdict

MAX_DRAWN = 2_000
"""The largest number of operations on the time line; browsers are slow with more."""
ROW = 26
LEFT = 150
EVENT_WIDTH = 14
LETTER_WIDTH = 6
EVENTS_PER_TICK = 12
MAX_LISTED = 25
MAX_FINDING_LETTERS = 600
"""Of the finding above the time line, which must stay on the first screen."""

STYLE = """
:root { color-scheme: light dark; --paper: #fff; --ink: #1a1a1a; --soft: #777; --line: #ddd; --done: #4a90d9; --rest: #c9d3dd;
  --bad: #d62f2f; --fault: #f5a62333; }
@media (prefers-color-scheme: dark) { :root { --paper: #15181c; --ink: #e6e6e6; --soft: #999; --line: #333; --done: #3f7fc0;
  --rest: #45505b; --bad: #ff5c5c; --fault: #f5a62344; } }
body { background: var(--paper); color: var(--ink); font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 75rem;
  padding: 0 1rem; }
h1 span { padding: .1em .5em; border-radius: .3em; color: #fff; background: var(--done); }
h1 span.violation { background: var(--bad); } h1 span.unknown { background: #b58105; }
table { border-collapse: collapse; } td, th { padding: .15rem .9rem .15rem 0; text-align: left; vertical-align: top; }
.line { overflow: auto; max-height: 62vh; border: 1px solid var(--line); border-radius: .4rem; font-size: 11px; }
.lanes { position: sticky; top: 0; z-index: 2; background: var(--paper); border-bottom: 1px solid var(--soft); }
.lane { position: relative; height: 20px; line-height: 20px; white-space: nowrap; } .rows { display: flex; position: relative; }
.guilty { flex: none; align-self: start; max-width: 270px; padding: 0 4px; border: 1px solid var(--bad); border-radius: 3px;
  background: var(--paper); overflow-wrap: anywhere; }
.lane div { position: absolute; top: 1px; bottom: 1px; border-left: 1px solid var(--soft); overflow: clip; }
.lane span { position: sticky; left: 150px; padding: 0 4px; } .leader { background: #2da44e44; } div.fault { background: var(--fault); }
.name { position: sticky; left: 0; z-index: 1; display: block; flex: none; box-sizing: border-box; width: 150px; padding-left: 6px;
  background: var(--paper); white-space: nowrap; overflow: hidden; } .rows .name { line-height: 26px; }
#failure { stroke: var(--bad); stroke-width: 2; } p, li { overflow-wrap: anywhere; }
svg { display: block; flex: none; margin-left: -150px; } svg text { font: 11px system-ui, sans-serif; fill: var(--ink); }
.row { stroke: var(--line); } .rest { fill: var(--rest); } .done { fill: var(--done); } .bad { fill: var(--bad); }
.open { stroke: var(--soft); stroke-dasharray: 4 3; fill-opacity: .45; }
svg text.in { fill: #fff; pointer-events: none; } svg .rest + text.in { fill: var(--ink); }
code { font-size: 13px; } .soft { color: var(--soft); }
"""
FOCUS = ' class="focus"'
OPEN_AT_FAILURE = """<script>
const line = document.querySelector(".line"), box = line.getBoundingClientRect();
const failure = document.getElementById("failure").getBoundingClientRect();
const bar = (document.querySelector(".focus") || line).getBoundingClientRect();
line.scrollTo(failure.left - box.left - box.width * 0.7, bar.top - box.top - box.height * 0.7);
const label = document.querySelector(".guilty")?.getBoundingClientRect();
if (label) line.scrollBy(0, Math.max(0, label.bottom + 3 - box.top - line.clientHeight));
</script>"""


@dataclass(frozen=True, slots=True)
class TimeScale:
    """Converts positions to pixels. All events have the same distance, because the order matters and not the duration."""

    places: list[int]

    def x(self, place: int | None) -> int:
        """Returns the pixel of a position, or of the next one that is drawn; None is the right edge."""
        return LEFT + EVENT_WIDTH * (1 + (len(self.places) if place is None else bisect_left(self.places, place)))

    def shows(self, period: FaultPeriod) -> bool:
        """Returns whether a period overlaps the time line."""
        return period.begin <= self.places[-1] and (period.end is None or period.end >= self.places[0])


@dataclass(frozen=True, slots=True)
class Failure:
    """The location of the first finding in the history: its operations, and the position at which it shows, if that is known."""

    operations: list[Operation]
    place: int | None


def render(title: str, history: History, verdict: Verdict, at_s: float | None = None) -> str:
    """Returns the HTML document. `at_s`: the time of a failure that names no operation."""
    named = verdict.findings[0].operations if verdict.findings else ()
    streams = {operation.process for operation in named}
    messages = [
        message_at(n, each) for n, each in enumerate(history.events) if each.type == "receive" and each.process in streams
    ]
    everything = sorted([*history.operations, *messages], key=lambda operation: operation.call)
    failure = _locate(history, everything, verdict, at_s)
    operations = _window(everything, failure)
    return "\n".join(
        [
            '<!doctype html><html lang="en"><head><meta charset="utf-8">',
            f"<title>{escape(title)}: {verdict.validity}</title><style>{STYLE}</style></head><body>",
            f'<h1>{escape(title)} <span class="{verdict.validity}">{verdict.validity}</span></h1>',
            _headline(verdict, failure, at_s),
            *_time_line(operations, history, verdict, failure),
            _omission_note(len(operations), len(everything)),
            _findings(verdict),
            _skipped(history),
            _prefix(verdict),
            _figures(verdict),
            "</body></html>\n",
        ]
    )


def _identity(operation: Operation) -> tuple[Process, str, float]:
    """Checkers move operations to other positions, but keep their times."""
    return operation.process, operation.f, operation.call if operation.call_time is None else operation.call_time


def _locate(history: History, operations: Sequence[Operation], verdict: Verdict, at_s: float | None) -> Failure:
    """An operation that the history lacks, such as one of the cluster, is located by its time or by the prefix before it."""
    named = verdict.findings[0].operations if verdict.findings else ()
    found = []
    for wanted in named:
        same = [each for each in operations if _identity(each) == _identity(wanted)]
        found += [each for each in same if each.argument == wanted.argument][:1] or same[:1]
    if found:
        return Failure(found, found[-1].call if found[-1].end is None else found[-1].end)
    times = [*(each.end_time for each in (*verdict.prefix, *named)), at_s] if verdict.findings else []
    time = next((each for each in reversed(times) if each is not None), None)
    if time is None:
        return Failure([], None)
    return Failure([], next((n for n, event in enumerate(history.events) if (event.time or 0) > time), len(history.events)))


def _window(operations: Sequence[Operation], failure: Failure) -> list[Operation]:
    """Returns the operations to draw: all, those on the object with the violation, or those around the violation."""
    shown = list(operations)
    if len(shown) > MAX_DRAWN and failure.operations and (key := failure.operations[-1].key) is not None:
        shown = [operation for operation in shown if operation.key == key]
    middle = bisect_left(
        shown, failure.operations[-1].call if failure.operations else failure.place or 0, key=lambda each: each.call
    )
    begin = max(0, min(middle - MAX_DRAWN * 3 // 4, len(shown) - MAX_DRAWN))
    return shown[begin : begin + MAX_DRAWN]


def _headline(verdict: Verdict, failure: Failure, at_s: float | None) -> str:
    if not verdict.findings:
        return ""
    first, last = verdict.findings[0], failure.operations[-1] if failure.operations else None
    time = at_s if last is None else last.end_time or last.call_time
    when = "" if time is None else f" at {time:.6f} s"
    return f"<p><b>{escape(first.name)}</b>{when}: {escape(first.text[:MAX_FINDING_LETTERS])}</p>"


def _figures(verdict: Verdict) -> str:
    rows = [*verdict.counts.items(), *((name, f"{rate:.4g}") for name, rate in verdict.rates.items())]
    if verdict.steps:
        rows.append(("steps", verdict.steps))
    cells = "".join(f"<tr><th>{escape(name)}</th><td>{value}</td></tr>" for name, value in rows)
    return f"<table>{cells}</table>"


def _findings(verdict: Verdict) -> str:
    if len(verdict.findings) <= 1 and all(len(finding.text) <= MAX_FINDING_LETTERS for finding in verdict.findings):
        return ""  # the headline has it all
    items = "".join(
        f"<li><b>{escape(finding.name)}</b>: {escape(finding.text)}</li>" for finding in verdict.findings[:MAX_LISTED]
    )
    more = len(verdict.findings) - MAX_LISTED
    return f"<h2>Findings</h2><ul>{items}</ul>" + (f'<p class="soft">and {more} more</p>' if more > 0 else "")


def _skipped(history: History) -> str:
    items = history.skipped[:MAX_LISTED]
    if len(history.skipped) > MAX_LISTED:
        items.append(f"and {len(history.skipped) - MAX_LISTED} more")
    return f"<h2>Skipped</h2><ul>{''.join(f'<li>{escape(each)}</li>' for each in items)}</ul>" if items else ""


def _time_line(operations: list[Operation], history: History, verdict: Verdict, failure: Failure) -> Iterator[str]:
    places = {place for each in operations for place in (each.call, each.end)} | {failure.place}
    scale = TimeScale(sorted(place for place in places if place is not None))
    if not scale.places:
        yield '<p class="soft">No operations to draw.</p>'
        return
    rows = {process: row for row, process in enumerate(dict.fromkeys(operation.process for operation in operations))}
    order = {_identity(operation): number for number, operation in enumerate(verdict.prefix, 1)}
    width, height = scale.x(None) + 300, ROW * len(rows) + 10
    faults = [fault for fault in history.faults if scale.shows(fault)]
    yield f'<div class="line"><div class="lanes" style="width:{width}px">'
    yield from _lanes("time", _ticks(history, scale), scale, width)
    yield from _lanes("leader", [term for term in _leaders(history) if scale.shows(term)], scale, width)
    yield from _lanes("fault", faults, scale, width)
    yield f'</div><div class="rows" style="width:{width}px"><div class="name">'
    yield "<br>".join(escape(f"process {process}") for process in rows)
    yield f'</div><svg width="{width}" height="{height}" role="img" aria-label="operations by process">'
    for row in rows.values():
        yield f'<line class="row" x1="{LEFT}" x2="{width}" y1="{ROW * row + ROW // 2}" y2="{ROW * row + ROW // 2}"/>'
    for operation in operations:
        number = order.get(_identity(operation))
        css_class = "bad" if operation in failure.operations else "rest" if number is None and order else "done"
        yield _bar(operation, scale, rows[operation.process], number, css_class, focus=[operation] == failure.operations[-1:])
    if failure.place is not None:
        yield f'<line id="failure" x1="{scale.x(failure.place)}" x2="{scale.x(failure.place)}" y1="0" y2="{height}"/>'
    yield "</svg>"
    for guilty in failure.operations[-1:]:  # its bar may be too short for its label
        position = f"margin:{ROW * rows[guilty.process] + 3}px 0 3px {scale.x(failure.place) + 6 - width}px"
        yield f'<div class="guilty" style="{position}">{escape(_label(guilty))}</div>'
    yield "</div></div>" + ("" if failure.place is None else OPEN_AT_FAILURE)


def _ticks(history: History, scale: TimeScale) -> Iterator[FaultPeriod]:
    for place, following in pairwise([*scale.places[::EVENTS_PER_TICK], None]):
        if place is not None and place < len(history.events) and (time := history.events[place].time) is not None:
            yield FaultPeriod(f"{time:.3f} s", place, following)


def _leaders(history: History) -> Iterator[FaultPeriod]:
    """Each leader's period lasts until the next one is known."""
    places = [place for place, event in enumerate(history.events) if event.type == "receive" and event.f == LEADER]
    for place, following in zip(places, [*places[1:], None], strict=False):
        value = history.events[place].value
        fields = dict(each for each in value if isinstance(each, tuple) and len(each) == 2) if isinstance(value, tuple) else {}
        yield FaultPeriod(f"member {fields.get('member')}, term {fields.get('term')}", place, following)


def _lanes(kind: str, periods: Iterable[FaultPeriod], scale: TimeScale, width: int) -> Iterator[str]:
    """Periods that overlap get further lanes. A period's label stays visible while the page is scrolled."""
    lanes: list[list[str]] = []
    ends: list[int] = []
    for period in sorted(periods, key=lambda each: each.begin):
        left = scale.x(period.begin)
        right = width if period.end is None else scale.x(period.end)
        if kind == "fault":
            right = max(right, left + 4)
        lane = next((number for number, end in enumerate(ends) if end <= left), len(lanes))
        if lane == len(lanes):
            lanes.append([])
            ends.append(0)
        ends[lane], name = right, escape(period.name)
        lanes[lane].append(
            f'<div class="{kind}" style="left:{left}px;width:{right - left}px" title="{name}"><span>{name}</span></div>'
        )
    yield from (f'<div class="lane"><b class="name">{kind}</b>{"".join(lane)}</div>' for lane in lanes)


def _bar(operation: Operation, scale: TimeScale, row: int, number: int | None, css_class: str, *, focus: bool) -> str:
    begin, end = scale.x(operation.call), scale.x(operation.end)
    y = ROW * row + 4
    label = _label(operation)
    letters = (end - begin) // LETTER_WIDTH
    if len(label) > letters:
        label = label[: max(letters - 1, 0)]
    place = "" if number is None else f"\nnumber {number} in the order"
    return (
        f'<g{FOCUS if focus else ""}><title>{escape(str(operation))}{place}</title><rect class="{css_class}{" open" if operation.end is None else ""}" '
        f'x="{begin}" y="{y}" width="{max(end - begin, 8)}" height="{ROW - 8}" rx="3"/>'
        f'<text class="in" x="{begin + 3}" y="{y + 13}">{escape(label)}</text></g>'
    )


def _label(operation: Operation) -> str:
    argument = "" if operation.argument is None else f" {as_json(operation.argument)}"
    seen = "" if operation.end is None or operation.outcome in {None, operation.argument} else f" {as_json(operation.outcome)}"
    return f"{operation.f}{argument}{seen}"


def _omission_note(drawn: int, operations: int) -> str:
    return "" if drawn == operations else f'<p class="soft">{drawn} of {operations} operations are drawn.</p>'


def _prefix(verdict: Verdict) -> str:
    if not verdict.prefix and verdict.impossible is None:
        return ""
    first = max(0, len(verdict.prefix) - MAX_LISTED)
    rows = "".join(
        f"<tr><td>{number}</td><td><code>{escape(str(operation))}</code></td></tr>"
        for number, operation in enumerate(verdict.prefix[first:], first + 1)
    )
    end = ""
    if verdict.impossible is not None:
        end = f"<p>First impossible operation: <code>{escape(str(verdict.impossible))}</code></p>"
    size = count_operations(len(verdict.prefix))
    return f"<h2>Longest linearizable prefix: {size}</h2><p class=soft>Its last ones:</p><table>{rows}</table>{end}"
