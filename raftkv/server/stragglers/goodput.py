"""Where the time of a job goes: a list of spans, each with an activity and the time at which it started.

Only a change of the activity needs a log entry, so a job that works, or that was abandoned, writes nothing, and a new leader just
continues the last span.
"""

from raftkv.pb.rendezvous import Goodput

MAX_SPANS = 64
CAUSES = {number: name.lower() for name, number in Goodput.Activity.items() if name not in {"WORKING", "ENDED"}}
"""Of lost time, by activity."""


def switch(goodput: Goodput, activity: Goodput.Activity, round_number: int, at_ms: int) -> None:
    """Starts an activity, unless it is the current one. If that is not after the start of the last span, it replaces this span."""
    spans = goodput.spans
    if spans and spans[-1].activity != activity and at_ms <= spans[-1].start_ms:
        at_ms = spans.pop().start_ms
    if not spans or spans[-1].activity != activity:
        spans.add(activity=activity, start_ms=at_ms, round=round_number)
    if len(spans) > MAX_SPANS:
        goodput.earlier_ms.extend([0] * (spans[0].activity + 1 - len(goodput.earlier_ms)))
        goodput.earlier_ms[spans[0].activity] += spans[1].start_ms - spans[0].start_ms
        del spans[0]


def totals(goodput: Goodput, now_ms: int) -> tuple[float, dict[str, float]]:
    """Returns the seconds of work, and the lost seconds by cause."""
    sums = dict(enumerate(goodput.earlier_ms))
    end_ms = now_ms
    for span in reversed(goodput.spans):
        sums[span.activity] = sums.get(span.activity, 0) + max(0, end_ms - span.start_ms)
        end_ms = span.start_ms
    return sums.get(Goodput.WORKING, 0) / 1000, {cause: sums.get(number, 0) / 1000 for number, cause in CAUSES.items()}
