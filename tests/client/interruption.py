"""Raises an exception in the calling thread at a chosen point, as a signal handler or a time limit does."""

import linecache
import sys
from typing import NamedTuple


class TimeLimit(BaseException):
    pass


class Point(NamedTuple):
    function: str
    line: str

    def __str__(self):
        return f"{self.function}: {self.line}"

    @property
    def calls(self):
        """Python runs no handler in a line without a call, or between a `with` block and the release of a built-in lock."""
        return "(" in self.line and not self.line.startswith("with ")


IN_WAIT = Point("Event.wait", "sleep()")


class Interruption:
    """Raises TimeLimit at the point with this number. The points are the `chosen` lines of raftkv and of its context managers."""

    def __init__(self, number=None, chosen=bool):
        self.points = []
        """Those that the thread has reached."""
        self.point = None
        """The one at which it has raised."""
        self._number = number
        self._chosen = chosen

    def __enter__(self):
        self._usual = sys.gettrace()
        self.resume()

    def __exit__(self, *_):
        self.pause()

    def pause(self):
        sys.settrace(self._usual)

    def resume(self):
        sys.settrace(self._trace)

    def reach(self, point):
        """Returns the exception if it is due."""
        if self.point is not None:
            return None
        self.points.append(point)
        if len(self.points) - 1 != self._number:
            return None
        self.point = point
        return TimeLimit()

    def _trace(self, frame, event, _argument):
        if not frame.f_globals.get("__name__", "").startswith(("raftkv.", "contextlib")):
            return None
        if event == "line":
            point = Point(frame.f_code.co_qualname, linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip())
            if self._chosen(point) and self.reach(point):
                raise TimeLimit
        return self._trace
