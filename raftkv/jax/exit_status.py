"""Determines the program's exit status, because Python does not pass it to `atexit` handlers.

its outermost frame has returned    success
an uncaught exception               `sys.last_value`
`sys.exit`                          its argument, because importing this module wraps that function
another SystemExit                  unknown
"""

import dis
import inspect
import sys
import threading
from types import FrameType
from typing import Any, NoReturn


class _RecordedExit(SystemExit):
    """The interpreter reads `code` without a frame, which a program that catches the exception cannot do."""

    final: _RecordedExit | None = None

    def __getattribute__(self, name: str) -> Any:
        frame = inspect.currentframe()
        if name == "code" and frame is not None and frame.f_back is None:
            _RecordedExit.final = self
        return super().__getattribute__(name)


def _exit(status: object = None, /) -> NoReturn:
    try:
        _SYS_EXIT(status)  # type: ignore[arg-type]
    except SystemExit as plain:
        if type(plain) is not SystemExit or threading.current_thread() is not threading.main_thread():
            raise
        arguments = plain.args
    raise _RecordedExit(*arguments)


def _outermost_frame() -> FrameType:
    """Under gevent, the main thread has the id of its greenlet."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0) or sys._getframe()  # noqa: SLF001 (documented)
    while frame.f_back is not None:
        frame = frame.f_back
    return frame


def failure() -> str | None:
    """At exit: why the program has failed; empty: it has succeeded; None: that is unknown."""
    if (final := _RecordedExit.final) is not None:
        is_zero = final.code is None or (isinstance(final.code, int) and final.code == 0)  # 0.0 and NumPy's 0 exit with 1
        return "" if is_zero else f"SystemExit: {final.code}"
    if (error := getattr(sys, "last_value", None)) is not None:
        return f"{type(error).__name__}: {error}"
    return "" if dis.opname[_MAIN.f_code.co_code[_MAIN.f_lasti]].startswith("RETURN") else None


_MAIN = _outermost_frame()
_SYS_EXIT, sys.exit = sys.exit, _exit
