"""Checks a history from a file, which may be meant for another model, be malformed, or have two readings.

The order of the events, independent keys and reads of null can each be read in two ways. Unless the user has chosen one, a verdict
stands only if both give it.
"""

from bisect import bisect_left
from contextlib import suppress
from dataclasses import replace

from raftkv_jepsen.checkers import CHECKERS, CheckRequest
from raftkv_jepsen.coverage import require_response, skipped_by
from raftkv_jepsen.custom_model import check_custom, load_model
from raftkv_jepsen.doubts import reject_other_types, unanswered_reads
from raftkv_jepsen.errors import HistoryError, JepsenError, ModelError
from raftkv_jepsen.formats import independent, jepsen
from raftkv_jepsen.history import History, LoadedHistory
from raftkv_jepsen.linearizability.check import BEYOND_MEMORY
from raftkv_jepsen.models import MODELS, Model
from raftkv_jepsen.order import by_time, find_contradiction
from raftkv_jepsen.verdict import Finding, HistoryVerdict, Validity, Verdict, with_history

_MALFORMED = (TypeError, ValueError, LookupError, AttributeError)
"""The exceptions of a checker for a nested value of the wrong shape."""


def find_model(model: object) -> str | Model:
    """Returns the name of a built-in model, or an instance of a custom one. Raises ModelError."""
    if isinstance(model, str) and model in CHECKERS:
        return model
    if isinstance(model, str) and ":" in model:
        model = load_model(model)
    if not isinstance(model, Model):
        raise ModelError(f"{model!r} is not an instance of Model, module:Class, or one of {', '.join(sorted(CHECKERS))}")
    return model.name if type(model) in MODELS.values() else model


def judge(model: str | Model, request: CheckRequest, *, by_key: bool | None) -> HistoryVerdict:
    """Returns the verdict. If that is `unknown`, a finding has the reason. `by_key`: see `_check_by_key`.

    Raises:
        JepsenError: the history is invalid or ambiguous, or not one for this model.
    """
    verdict = _check_in_order(model, request, by_key=by_key)
    if verdict.validity is Validity.VIOLATION:
        reject_other_types(model, verdict)
        _reject_nil_reads(model, request, verdict)
    elif unanswered := unanswered_reads(model, verdict.history):
        return replace(verdict, validity=Validity.UNKNOWN, findings=[unanswered])
    elif BEYOND_MEMORY in verdict.counts:
        text = "the search needs more memory: raise --max-memory (max_memory in Python), or record fewer concurrent calls"
        verdict.findings.append(Finding("memory limit", text))
    elif verdict.validity is Validity.UNKNOWN:
        verdict.findings.append(Finding("search limit", "the search reached its limit: try a higher --timeout or --max-steps"))
    return verdict


def _check_in_order(model: str | Model, request: CheckRequest, *, by_key: bool | None) -> HistoryVerdict:
    history = request.history
    has_chosen_order = isinstance(history, LoadedHistory) and history.has_chosen_order
    position = None if has_chosen_order else find_contradiction(history.events)
    verdict = _check_by_key(model, request, by_key=by_key)
    if position is None or verdict.validity is Validity.UNKNOWN:
        return verdict
    try:
        other = _check_by_key(model, replace(request, history=by_time(history)), by_key=by_key).validity
    except HistoryError as error:
        problem, advice = f"the events cannot be ordered by time ({error})", "pass joined logs as separate files"
    else:
        if other is verdict.validity:
            return verdict
        problem = f"the verdict is {verdict.validity} by lines but {other} by time"
        advice = "pass --order time if all times come from one clock"
    raise HistoryError(
        f"time goes back at {history.lines()[position]}, and {problem}: {advice},"
        " or pass --order lines if the lines are in real-time order"
    )


def _reject_nil_reads(model: str | Model, request: CheckRequest, verdict: HistoryVerdict) -> None:
    """Only a field such as `index` suggests that an array follows Knossos, where such a read matches any value."""
    history = verdict.history
    if history.format != jepsen.JSON_ARRAY or (without := jepsen.without_nil_reads(history)) is history:
        return
    with suppress(ModelError):  # nothing else to check
        if _check(model, replace(request, history=without)).validity is Validity.VIOLATION:
            return
    raise HistoryError(
        "the verdict depends on whether a read of null means that no value was set: if so, save the events as JSON lines;"
        " if it matches any value, as in Knossos, give those reads the type fail"
    )


def _check_by_key(model: str | Model, request: CheckRequest, *, by_key: bool | None) -> HistoryVerdict:
    """Returns the verdict, with the history as it was checked. `by_key`: whether it has independent keys; None: detect that.

    Raises:
        JepsenError: the history is invalid or ambiguous, or not one for this model.
    """
    history = request.history
    is_possible = by_key is None and independent.is_possible(history)
    if by_key or (is_possible and independent.is_certain(history)):
        return _check(model, replace(request, history=independent.split(history)))
    verdict = _check(model, request)
    if is_possible and _differs_by_key(model, request, verdict):
        raise HistoryError(
            "the verdict depends on whether the values are [key value]: pass --independent if so, or else --no-independent"
        )
    return verdict


def _differs_by_key(model: str | Model, request: CheckRequest, verdict: Verdict) -> bool:
    is_wrong = verdict.validity is Validity.VIOLATION
    if not is_wrong and not independent.is_likely(request.history):
        return False
    try:
        return (_check_by_key(model, request, by_key=True).validity is Validity.VIOLATION) != is_wrong
    except JepsenError:
        return False


def _check(model: str | Model, request: CheckRequest) -> HistoryVerdict:
    history = request.history
    if isinstance(model, Model):
        return with_history(check_custom(model, request), history)
    skipped = skipped_by(model, history)
    try:
        verdict = CHECKERS[model](request)
    except (HistoryError, ModelError) as error:
        if place := _first_malformed(model, request):
            raise type(error)(f"{place}: {error}") from error
        raise
    except _MALFORMED as error:
        place = _first_malformed(model, request) or str(request.log_file)
        raise HistoryError(f"{place} has a value of the wrong shape ({error!r:.200})") from error
    if verdict.validity is not Validity.VIOLATION:  # the log alone may show one
        require_response(model, history)
    return with_history(verdict, replace(history, skipped=[*history.skipped, *skipped]))


def _first_malformed(model: str, request: CheckRequest) -> str:
    """Names the event that ends the shortest prefix on which the checker raises; "" if the fault is in the log."""
    history = request.history

    def raises(length: int) -> bool:
        operations = [
            each if (each.end or 0) < length else replace(each, end=None, outcome=None)
            for each in history.operations
            if each.call < length
        ]
        try:
            CHECKERS[model](replace(request, history=History(operations, events=history.events[:length])))
        except (HistoryError, ModelError, *_MALFORMED):
            return True
        return False

    length = bisect_left(range(len(history.events)), 1, key=raises)
    return history.place_of(length - 1) if length else ""
