"""The report of a verdict: a self-contained HTML file, in light and dark.

Each process has a row, and each operation a bar from its call to its end. Above them are lanes for the time, the leader and the faults.
The operations of the first finding are red, and the page opens at the last of them; a finding without operations has a red line at its
time. If there is a longest linearizable prefix, its operations are highlighted and numbered in the order that explains them, and a
table has the states of the model. Only the part of a long history around the failure is drawn.

All text from a history is escaped, and none of it is placed in a script.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from html import escape
from itertools import pairwise
from unicodedata import east_asian_width

from raftkv_jepsen.explanation import UnacknowledgedWrite, steps, unacknowledged_writes
from raftkv_jepsen.history import LEADER, FaultPeriod, History, Operation, Process, as_json, count_operations, message_at
from raftkv_jepsen.linearizability.check import locate_violations
from raftkv_jepsen.models import Model
from raftkv_jepsen.verdict import Verdict

MAX_DRAWN = 2_000
"""The largest number of operations on the time line; browsers are slow with more."""
ROW = 26
MIN_LEFT = 150
"""The least width of the column with the names of the lanes."""
EVENT_WIDTH = 14
LETTER_WIDTH = 7
MAX_LABEL_LETTERS = 48
GUILTY_WIDTH = 280
"""The largest width of the label beside the red line."""
EVENTS_PER_TICK = 8
MAX_LISTED = 25
MAX_CELL_LETTERS = 200
ROWS_PER_GROUP = 200
"""A table begins with only its last group visible, because the layout of 10,000 rows takes a browser many seconds."""
MAX_FINDING_LETTERS = 600
"""Of the finding above the time line, which must stay on the first screen."""

STYLE = """
:root { color-scheme: light dark; --paper: #fff; --ink: #1a1a1a; --soft: #777; --line: #ddd; --done: #2f74c0; --rest: #c9d3dd;
  --bad: #d62f2f; --fault: #f5a62333; }
@media (prefers-color-scheme: dark) { :root { --paper: #15181c; --ink: #e6e6e6; --soft: #999; --line: #333; --done: #3f7fc0;
  --rest: #45505b; --bad: #ff5c5c; --fault: #f5a62344; } }
body { background: var(--paper); color: var(--ink); font: 15px/1.5 system-ui, sans-serif; margin: 1rem auto; max-width: 75rem;
  padding: 0 1rem; }
h1 span { padding: .1em .5em; border-radius: .3em; color: #fff; background: var(--done); }
h1 span.violation { background: var(--bad); } h1 span.unknown { background: #b58105; }
table { border-collapse: collapse; } td, th { padding: .15rem .9rem .15rem 0; text-align: left; vertical-align: top; }
.line { overflow: auto; max-height: 36vh; border: 1px solid var(--line); border-radius: .4rem; font-size: 11px; }
.lanes { position: sticky; top: 0; z-index: 2; background: var(--paper); border-bottom: 1px solid var(--soft); }
.lane { position: relative; height: 20px; line-height: 20px; white-space: nowrap; } .rows { display: flex; position: relative; }
.guilty { flex: none; align-self: start; max-width: 270px; padding: 0 4px; border: 1px solid var(--bad); border-radius: 3px;
  background: var(--paper); overflow-wrap: anywhere; }
.lane div { position: absolute; top: 1px; bottom: 1px; border-left: 1px solid var(--soft); overflow: clip; }
.lane span { position: sticky; left: var(--left); padding: 0 4px; } .leader { background: #2da44e44; } div.fault { background: var(--fault); }
.name { position: sticky; left: 0; z-index: 1; display: block; flex: none; box-sizing: border-box; width: var(--left); padding-left: 6px;
  background: var(--paper); white-space: nowrap; overflow: hidden; } .rows .name { font: 11px/26px monospace; }
#failure { stroke: var(--bad); stroke-width: 2; } p, li { overflow-wrap: anywhere; }
svg { display: block; flex: none; margin-left: calc(-1 * var(--left)); } svg text { font: 11px monospace; fill: var(--ink); }
.row { stroke: var(--line); } .rest { fill: var(--rest); } .done { fill: var(--done); } .bad { fill: var(--bad); }
.open { stroke: var(--soft); stroke-dasharray: 4 3; fill-opacity: .45; }
svg text.in { fill: #fff; pointer-events: none; } svg :is(.rest, .open, .write) + text.in { fill: var(--ink); }
code { font-size: 13px; overflow-wrap: anywhere; } .soft { color: var(--soft); } .write { fill: #f5a62388; }
h1 { font-size: 1.5rem; margin: 0; } h2 { font-size: 1.1rem; margin: .8rem 0 .2rem; } p { margin: .4rem 0; }
.steps { overflow: auto; max-height: 26vh; } .steps table { width: 100%; } .steps td { font: 13px/1.5 monospace; }
.steps td:nth-child(n+3) { overflow-wrap: anywhere; } .steps th { position: sticky; top: 0; background: var(--paper); white-space: nowrap; }
.impossible { color: var(--bad); } [data-call] { cursor: pointer; } tr.selected { background: var(--fault); }
g.selected rect { stroke: var(--ink); stroke-width: 2; } #details { white-space: pre-line; }
"""
Index = dict[tuple[Process, str, float], dict[int, Operation]]
"""The operations of a history by `_identity`, and then by the position of their call."""
FOCUS = ' class="focus"'
OPEN_AT_FAILURE = """<script>
const line = document.querySelector(".line"), box = line.getBoundingClientRect();
const failure = document.getElementById("failure").getBoundingClientRect();
const bar = (document.querySelector(".focus") || line).getBoundingClientRect();
line.scrollTo(failure.left - box.left - box.width * 0.7, bar.top - box.top - box.height * 0.7);
const label = document.querySelector(".guilty")?.getBoundingClientRect();
if (label) line.scrollBy(0, Math.max(0, label.bottom + 3 - box.top - line.clientHeight));
</script>"""
INTERACTION = """<script>
for (const table of document.querySelectorAll(".steps")) table.scrollTop = table.scrollHeight;
const bars = [...document.querySelectorAll("g")].map(({ children: [, rect, text] }) => (
  { text, x: rect.x.baseVal.value, room: rect.width.baseVal.value - text.getComputedTextLength() - 6, shift: 0 }));
document.querySelector(".line")?.addEventListener("scroll", ({ target }) => {  // labels of long bars stay in view
  const left = target.scrollLeft + target.querySelector(".name").offsetWidth;
  for (const bar of bars) {
    const shift = Math.max(0, Math.min(left - bar.x, bar.room));
    if (shift !== bar.shift) bar.text.setAttribute("dx", bar.shift = shift);
  }
});
function showFrom(group) {
  for (; group; group = group.nextElementSibling) group.hidden = false;
  if (!document.querySelector("tbody[hidden]")) document.getElementById("earlier")?.remove();
}
document.addEventListener("click", (event) => {
  if (event.target.id === "earlier") showFrom([...document.querySelectorAll("tbody[hidden]")].at(-1));
  const clicked = event.target.closest("[data-call]");
  if (!clicked) return;
  for (const each of document.querySelectorAll(".selected")) each.classList.remove("selected");
  const same = `[data-call="${clicked.dataset.call}"]`, title = document.querySelector(`${same} title`);
  document.getElementById("details").textContent = title?.textContent ?? "This operation is not drawn.";
  for (const each of document.querySelectorAll(same)) {
    each.classList.add("selected");
    if (each === clicked) continue;
    showFrom(each.closest("tbody"));
    const pane = each.closest(".line, .steps"), outer = pane.getBoundingClientRect(), inner = each.getBoundingClientRect();
    pane.scrollBy(inner.left - outer.left - outer.width / 2, inner.top - outer.top - outer.height / 2);
  }
});
</script>"""


@dataclass(frozen=True, slots=True)
class TimeScale:
    """Converts positions to pixels. Distances depend on the labels, because the order matters and not the duration."""

    places: list[int]
    pixels: list[int]
    """Of each place, and of the right edge."""

    def x(self, place: int | None) -> int:
        """Returns the pixel of a position, or of the next one that is drawn; None is the right edge."""
        return self.pixels[-1 if place is None else bisect_left(self.places, place)]

    def shows(self, period: FaultPeriod) -> bool:
        """Returns whether a period overlaps the time line."""
        return period.begin <= self.places[-1] and (period.end is None or period.end >= self.places[0])


@dataclass(frozen=True, slots=True)
class Failure:
    """The location of the first finding in the history: its operations, and the position at which it shows, if that is known."""

    operations: list[Operation]
    place: int | None


class Annotations:
    """The labels, tooltips and file lines of a history's operations, indexed by call position."""

    def __init__(self, history: History, verdict: Verdict, model: Model | None, index: Index, failure: Failure) -> None:
        self._lines = history.lines()
        self.steps = [(step, _find(index, step.operation)) for step in steps(verdict, model)]
        """Each with its operation in the history, if it has one."""
        self._states = {found.call: step for step, found in self.steps if found and step.before}
        prefix = (_find(index, each) for each in verdict.prefix)
        self.numbers = {found.call: number for number, found in enumerate(prefix, 1) if found}
        self.writes = {
            write.operation.call: write for wrong in failure.operations[-2:] for write in unacknowledged_writes(history, wrong)
        }

    def line(self, operation: Operation) -> str:
        """Returns the lines of the call and the response, such as "line 3, 7"."""
        if not self._lines:
            return ""
        call = self._lines[operation.call]
        if operation.end is None or self._lines[operation.end] == call:
            return call
        return f"{call}, {self._lines[operation.end].rpartition(' ')[2]}"

    def label(self, operation: Operation) -> str:
        """Returns the text of the bar."""
        label = _shorten(_label(operation), MAX_LABEL_LETTERS)
        if operation.call in self.numbers:
            label = f"{self.numbers[operation.call]}. {label}"
        if operation.end is None:
            return f"{label} (unknown)"
        return f"{label} (failed)" if operation.call in self.writes else label

    def details(self, operation: Operation) -> str:
        """Returns the tooltip of the bar."""
        facts = [self.line(operation)]
        if operation.call in self.numbers:
            facts.append(f"number {self.numbers[operation.call]} in the order")
        if step := self._states.get(operation.call):
            facts += [f"state before: {step.before}", f"state after: {step.after}"]
        if write := self.writes.get(operation.call):
            facts.append(_outcome(write))
        return f"{operation}\n{'; '.join(facts)}"


def render(title: str, history: History, verdict: Verdict, at_s: float | None = None, *, log: str | None = None) -> str:
    """Returns the HTML document. `at_s`: the time of a failure that names no operation. `log`: the URL of the servers' log."""
    model = verdict.report_model()
    if model is not None:
        verdict = locate_violations(verdict, history.operations, model, MAX_LISTED)
    named = verdict.findings[0].operations if verdict.findings else ()
    streams = {operation.process for operation in named}
    messages = [
        message_at(n, each) for n, each in enumerate(history.events) if each.type == "receive" and each.process in streams
    ]
    everything = sorted([*history.operations, *messages], key=lambda operation: operation.call)
    index: Index = {}
    for operation in everything:
        index.setdefault(_identity(operation), {})[operation.call] = operation
    failure = _locate(history, index, verdict, at_s)
    operations = _window(everything, failure)
    annotations = Annotations(history, verdict, model, index, failure)
    writes = list(annotations.writes.values())[-MAX_LISTED:]
    drawn = {each.call: each for each in (*(write.operation for write in writes), *operations)}
    return "\n".join(
        [
            '<!doctype html><html lang="en"><head><meta charset="utf-8">',
            f"<title>{escape(title)}: {verdict.validity}</title><style>{STYLE}</style></head><body>",
            f'<h1>{escape(title)} <span class="{verdict.validity}">{verdict.validity}</span></h1>',
            _headline(verdict, failure, at_s),
            "" if log is None else f'<p>The log of the servers: <a href="{escape(log)}">{escape(log)}</a></p>',
            *_time_line([drawn[call] for call in sorted(drawn)], history, annotations, failure),
            '<p id="details" class="soft">Click an operation for its lines and states.</p>',
            _omission_note(len(operations), len(everything)),
            _writes(writes, annotations),
            _prefix(verdict, annotations),
            _findings(verdict),
            _skipped(history),
            _figures(verdict),
            INTERACTION,
            "" if failure.place is None else OPEN_AT_FAILURE,
            "</body></html>\n",
        ]
    )


def _identity(operation: Operation) -> tuple[Process, str, float]:
    """Checkers move operations to other positions, but keep their times."""
    return operation.process, operation.f, operation.call if operation.call_time is None else operation.call_time


def _find(index: Index, wanted: Operation) -> Operation | None:
    """Returns a checker's operation as the history has it. With a coarse clock, several have the same identity."""
    same = index.get(_identity(wanted), {})
    if wanted.call in same:
        return same[wanted.call]
    return min(same.values(), key=lambda each: each.argument != wanted.argument, default=None)


def _locate(history: History, index: Index, verdict: Verdict, at_s: float | None) -> Failure:
    """An operation that the history lacks, such as one of the cluster, is located by its time or by the prefix before it."""
    named = verdict.findings[0].operations if verdict.findings else ()
    found = [each for wanted in named if (each := _find(index, wanted))]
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


def _scale(operations: list[Operation], annotations: Annotations, failure: Failure, left: int) -> TimeScale:
    """Leaves room for each label before its operation ends, and before the next one in its row begins."""
    labels_before: dict[int | None, list[Operation]] = {failure.place: []}
    previous: dict[Process, Operation] = {}
    for each in operations:
        labels_before.setdefault(each.call, [])
        labels_before.setdefault(None if each.end == each.call else each.end, []).append(each)
        if each.process in previous:
            labels_before[each.call].append(previous[each.process])
        previous[each.process] = each
    places = sorted(place for place in labels_before if place is not None)
    pixels: dict[int | None, int] = {}
    x = left
    for place in (*places, None):
        ends = [pixels[each.call] + _width(annotations.label(each)) for each in labels_before.get(place, ())]
        x = pixels[place] = max([x + EVENT_WIDTH, *ends])
        if place == failure.place and failure.operations:
            x += min(_width(_label(failure.operations[-1])), GUILTY_WIDTH)
    return TimeScale(places, list(pixels.values()))


def _width(label: str) -> int:
    return LETTER_WIDTH * (1 + sum(2 if east_asian_width(letter) in {"W", "F"} else 1 for letter in label))


def _time_line(operations: list[Operation], history: History, annotations: Annotations, failure: Failure) -> Iterator[str]:
    rows = {process: row for row, process in enumerate(dict.fromkeys(operation.process for operation in operations))}
    left = max([MIN_LEFT, *(_width(f"process {process} ") for process in rows)])
    scale = _scale(operations, annotations, failure, left)
    if not scale.places:
        yield '<p class="soft">No operations to draw.</p>'
        return
    width, height = scale.x(None) + 300, ROW * len(rows) + 10
    faults = [fault for fault in history.faults if scale.shows(fault)]
    yield f'<div class="line" style="--left:{left}px"><div class="lanes" style="width:{width}px">'
    yield from _lanes("time", _ticks(history, scale), scale, width)
    yield from _lanes("leader", [term for term in _leaders(history) if scale.shows(term)], scale, width)
    yield from _lanes("fault", faults, scale, width)
    yield f'</div><div class="rows" style="width:{width}px"><div class="name">'
    yield "<br>".join(escape(f"process {process}") for process in rows)
    yield f'</div><svg width="{width}" height="{height}" role="img" aria-label="operations by process">'
    for row in rows.values():
        yield f'<line class="row" x1="{left}" x2="{width}" y1="{ROW * row + ROW // 2}" y2="{ROW * row + ROW // 2}"/>'
    for operation in operations:
        yield _bar(operation, scale, rows[operation.process], annotations, failure)
    if failure.place is not None:
        yield f'<line id="failure" x1="{scale.x(failure.place)}" x2="{scale.x(failure.place)}" y1="0" y2="{height}"/>'
    yield "</svg>"
    for guilty in failure.operations[-1:]:  # its bar may begin outside the view, or have a shortened label
        position = f"margin:{ROW * rows[guilty.process] + 3}px 0 3px {scale.x(failure.place) + 6 - width}px"
        yield f'<div class="guilty" style="{position}">{escape(_shorten(_label(guilty), MAX_FINDING_LETTERS))}</div>'
    yield "</div></div>"


def _ticks(history: History, scale: TimeScale) -> Iterator[FaultPeriod]:
    for place, following in pairwise([*scale.places[::EVENTS_PER_TICK], None]):
        if place is not None and place < len(history.events) and (time := history.events[place].time) is not None:
            yield FaultPeriod(f"{time:.6f} s", place, following)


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


def _bar(operation: Operation, scale: TimeScale, row: int, annotations: Annotations, failure: Failure) -> str:
    begin, y = scale.x(operation.call), ROW * row + 4
    label = annotations.label(operation)
    width = max(scale.x(operation.end) - begin, _width(label) - 1)
    if operation in failure.operations:
        css_class = "bad"
    elif operation.call in annotations.writes:
        css_class = "write"
    else:
        css_class = "rest" if annotations.steps and operation.call not in annotations.numbers else "done"
    if operation.end is None:
        css_class += " open"
    focus = FOCUS if [operation] == failure.operations[-1:] else ""
    return (
        f'<g data-call="{operation.call}"{focus}><title>{escape(annotations.details(operation)).replace(chr(10), "&#10;")}</title>'
        f'<rect class="{css_class}" x="{begin}" y="{y}" width="{width}" height="{ROW - 8}" rx="3"/>'
        f'<text class="in" x="{begin + 3}" y="{y + 13}">{escape(label)}</text></g>'
    )


def _label(operation: Operation) -> str:
    words = [operation.f]
    if operation.key is not None:
        words.append(operation.key if isinstance(operation.key, str) else as_json(operation.key))
    if operation.argument is not None:
        words.append(as_json(operation.argument))
    is_echo = operation.f in {"write", "put", "append"} and operation.outcome == operation.argument
    has_result = operation.argument is None or (operation.outcome is not None and not is_echo)
    if operation.end is not None and has_result:
        words += ["→", as_json(operation.outcome)]
    return " ".join(words)


def _shorten(text: str, letters: int) -> str:
    """Keeps both ends, because the result comes last."""
    return text if len(text) <= letters else f"{text[: letters // 2]}…{text[1 - letters // 2 :]}"


def _omission_note(drawn: int, operations: int) -> str:
    return "" if drawn == operations else f'<p class="soft">{drawn} of {operations} operations are drawn.</p>'


def _outcome(write: UnacknowledgedWrite) -> str:
    outcome = "failed, so it must have no effect" if write.has_failed else "unknown, so it may take effect once after its call"
    return outcome if write.error is None else f"{outcome}: {write.error}"


def _writes(writes: list[UnacknowledgedWrite], annotations: Annotations) -> str:
    if not writes:
        return ""
    rows = []
    for write in writes:
        operation = write.operation
        rows.append(_row([annotations.line(operation), operation.process, _label(operation), _outcome(write)], operation))
    table = _table(["in the file", "process", "operation", "outcome"], rows, len(annotations.writes))
    return f"<h2>Failed or unknown writes of this value</h2>{table}"


def _prefix(verdict: Verdict, annotations: Annotations) -> str:
    if not annotations.steps:
        return ""
    rows = []
    for step, found in annotations.steps:
        line = "" if found is None else annotations.line(found)
        cells = [step.number, line, step.operation.process, _label(found or step.operation), step.before, step.after]
        rows.append(_row(cells, found, is_impossible=step.number > len(verdict.prefix)))
    total = len(verdict.prefix) + (verdict.impossible is not None)
    table = _table(["step", "in the file", "process", "operation", "state before", "state after"], rows, total)
    end = ""
    if verdict.impossible is not None:
        end = f"<p>First impossible operation: <code>{escape(str(verdict.impossible))}</code></p>"
    return f"<h2>Longest linearizable prefix: {count_operations(len(verdict.prefix))}</h2>{table}{end}"


def _row(cells: Sequence[object], operation: Operation | None, *, is_impossible: bool = False) -> str:
    attributes = "" if operation is None else f' data-call="{operation.call}"'
    if is_impossible:
        attributes += ' class="impossible"'
    return f"<tr{attributes}>{''.join(f'<td>{escape(_shorten(str(cell), MAX_CELL_LETTERS))}</td>' for cell in cells)}</tr>"


def _table(headings: list[str], rows: list[str], total: int) -> str:
    head = "".join(f"<th>{heading}</th>" for heading in headings)
    note = f'<p class="soft">The last {len(rows)} of {total} are listed.</p>' if len(rows) < total else ""
    groups = ["".join(rows[max(0, end - ROWS_PER_GROUP) : end]) for end in range(len(rows), 0, -ROWS_PER_GROUP)]
    earlier = "".join(f"<tbody hidden>{group}</tbody>" for group in reversed(groups[1:]))
    button = '<button id="earlier">Show earlier steps</button>' if earlier else ""
    return f'<div class="steps">{button}<table><thead><tr>{head}</tr></thead>{earlier}<tbody>{groups[0]}</tbody></table></div>{note}'
