"""Checks a history from a file, which may be meant for another model, be malformed, or have two readings."""

from bisect import bisect_left
from dataclasses import replace

from raftkv_jepsen.checkers import CHECKERS, CheckRequest
from raftkv_jepsen.coverage import require_response, skipped_by
from raftkv_jepsen.errors import HistoryError, JepsenError, ModelError
from raftkv_jepsen.formats import independent
from raftkv_jepsen.history import History
from raftkv_jepsen.verdict import Validity, Verdict

_MALFORMED = (TypeError, ValueError, LookupError, AttributeError)
"""The exceptions of a checker for a nested value of the wrong shape."""


def check_history(model: str, request: CheckRequest, *, by_key: bool | None) -> tuple[History, Verdict]:
    """Returns the history as it was checked, and its verdict. `by_key`: whether it has independent keys; None: detect that.

    Raises:
        JepsenError: the history is invalid or ambiguous, or not one for this model.
    """
    history = request.history
    is_possible = by_key is None and independent.is_possible(history)
    if by_key or (is_possible and independent.is_certain(history)):
        return _check(model, replace(request, history=independent.split(history)))
    checked, verdict = _check(model, request)
    if is_possible and _differs_by_key(model, request, verdict):
        raise HistoryError(
            "the verdict depends on whether the values are [key value]: pass --independent if so, or else --no-independent"
        )
    return checked, verdict


def _differs_by_key(model: str, request: CheckRequest, verdict: Verdict) -> bool:
    is_wrong = verdict.validity is Validity.VIOLATION
    if not is_wrong and not independent.is_likely(request.history):
        return False
    try:
        return (check_history(model, request, by_key=True)[1].validity is Validity.VIOLATION) != is_wrong
    except JepsenError:
        return False


def _check(model: str, request: CheckRequest) -> tuple[History, Verdict]:
    history = request.history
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
    return replace(history, skipped=[*history.skipped, *skipped]), verdict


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
