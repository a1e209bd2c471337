"""Test a system for linearizability: record or load a history, check it, and write a report."""

import warnings
from dataclasses import replace
from pathlib import Path
from typing import Literal

from raftkv.clock import SystemClock
from raftkv_jepsen import formats
from raftkv_jepsen.checkers import CheckRequest
from raftkv_jepsen.checking import check_in_order, find_model
from raftkv_jepsen.errors import HistoryError, JepsenError, ModelError
from raftkv_jepsen.history import History, read_text
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.models import Model
from raftkv_jepsen.order import by_time, concatenate
from raftkv_jepsen.recorder import Call, Recorder
from raftkv_jepsen.verdict import HistoryVerdict, Verdict

__all__ = ["Call", "HistoryError", "JepsenError", "ModelError", "Recorder", "check_history", "load_history", "write_report"]


def load_history(path: str | Path, *more: str | Path, order: Literal["lines", "time"] | None = None) -> History:
    """Reads a history in any supported format. Several files are merged by time, and each has its own processes.

    Without `order`, one file is in the order of its lines, and `check_history` warns if its times contradict them.

    Raises:
        HistoryError: a file is not a history, or cannot be put in this order.
    """
    if order not in {None, "lines", "time"}:
        raise ValueError(f'order must be "lines" or "time", not {order!r}')
    if not more:
        history = replace(formats.load(Path(path), read_text(Path(path))), has_chosen_order=order is not None)
        return by_time(history) if order == "time" else history
    if order == "lines":
        raise HistoryError("several files can only be merged by time, not by lines")
    paths = [Path(each) for each in (path, *more)]
    if len({each.resolve() for each in paths}) < len(paths):
        raise HistoryError("a file is given twice")
    has_unique_names = len({each.name for each in paths}) == len(paths)
    texts = {each: read_text(each) for each in paths}
    empty = [each for each in paths if not texts[each].strip()]
    if empty == paths:
        raise HistoryError("all files are empty")
    joined = concatenate(
        {each.name if has_unique_names else str(each): formats.load(each, texts[each]) for each in paths if each not in empty}
    )
    joined.skipped += [f"{each}: the file is empty" for each in empty]
    return by_time(joined)


def check_history(
    history: History,
    model: str | Model,
    *,
    timeout: float | None = 300.0,
    max_steps: int | None = None,
    independent: bool | None = None,
    log: str | Path | None = None,
) -> Verdict:
    """Checks a history as `raftkv-jepsen check` does, in this process. `model` is an instance, or a value of `--model`.

    The verdict's `validity` equals "ok" or "violation", or "unknown" after `timeout` seconds or `max_steps`. Its `findings` describe
    the violations.

    Raises:
        HistoryError: the history is invalid or ambiguous, as are concatenated logs whose times give the opposite verdict.
        ModelError: the model does not fit the history, raises, or returns an unhashable state.
    """
    request = CheckRequest(history, None if log is None else Path(log), Budget(max_steps, timeout, SystemClock()), None)
    return check_in_order(
        find_model(model), request, by_key=independent, warn=lambda text: warnings.warn(text, stacklevel=4), strict=True
    )


def write_report(verdict: Verdict, path: str | Path, *, title: str = "History") -> None:
    """Writes a verdict of `check_history` as a self-contained HTML file."""
    from raftkv_jepsen import page  # noqa: PLC0415  (a check without a report starts faster)

    if not isinstance(verdict, HistoryVerdict):
        raise TypeError("write_report needs a verdict of check_history")
    # JSON strings may hold lone surrogates, which UTF-8 cannot encode.
    Path(path).write_text(page.render(title, verdict.history, verdict), encoding="utf-8", errors="backslashreplace")
