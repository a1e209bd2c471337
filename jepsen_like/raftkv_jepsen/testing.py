"""Test a system for linearizability: record or load a history, check it, and write a report."""

from pathlib import Path

from raftkv._runtime.clock import SystemClock
from raftkv_jepsen.checkers import CheckRequest
from raftkv_jepsen.checking import find_model, judge
from raftkv_jepsen.errors import HistoryError, JepsenError, ModelError
from raftkv_jepsen.history import History
from raftkv_jepsen.history_files import load_history
from raftkv_jepsen.linearizability.budget import Budget
from raftkv_jepsen.linearizability.memory import MemoryLimit
from raftkv_jepsen.models import Model
from raftkv_jepsen.recorder import Call, Recorder
from raftkv_jepsen.verdict import HistoryVerdict, Verdict

__all__ = ["Call", "HistoryError", "JepsenError", "ModelError", "Recorder", "check_history", "load_history", "write_report"]


def check_history(
    history: History,
    model: str | Model,
    *,
    timeout: float | None = 300.0,
    max_steps: int | None = None,
    max_memory: int | None = None,
    independent: bool | None = None,
    log: str | Path | None = None,
) -> Verdict:
    """Checks a history as `raftkv-jepsen check` does, in this process. `model` is an instance, or a value of `--model`.

    The verdict's `validity` equals "ok", "violation" or "unknown", and its `findings` describe the violations or the reason for
    "unknown". The search ends after `timeout` seconds, `max_steps`, or `max_memory` bytes, by default half of the available ones.

    Raises:
        HistoryError: the history is invalid or ambiguous, as are concatenated logs whose times give another verdict.
        ModelError: the model does not fit the history, raises, or returns an unhashable state.
    """
    budget = Budget(max_steps, timeout, SystemClock(), MemoryLimit(max_memory))
    return judge(find_model(model), CheckRequest(history, None if log is None else Path(log), budget, None), by_key=independent)


def write_report(verdict: Verdict, path: str | Path, *, title: str = "History") -> None:
    """Writes a verdict of `check_history` as a self-contained HTML file."""
    from raftkv_jepsen import page  # noqa: PLC0415  (a check without a report starts faster)

    if not isinstance(verdict, HistoryVerdict):
        raise TypeError("write_report needs a verdict of check_history")
    # JSON strings may hold lone surrogates, which UTF-8 cannot encode.
    Path(path).write_text(page.render(title, verdict.history, verdict), encoding="utf-8", errors="backslashreplace")
