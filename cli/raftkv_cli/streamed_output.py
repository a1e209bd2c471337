"""Output that is printed while a command still reads, so that its memory does not grow with the result."""

import shutil
import sys
from contextlib import ExitStack
from types import TracebackType
from typing import Self

from raftkv._runtime.clock import SystemClock
from raftkv_cli.cli_context import CliContext
from raftkv_cli.formats import OutputStyle, Printable, go, render
from raftkv_cli.progress import ProgressBar

FLUSH_BYTES = 1 << 20
FLUSH_S = 0.5


class StreamedOutput:
    """A list of results, with a progress bar that gives way to them.

    With `-w json` the output is one object, whose first field is the list `name`, with each item on a line of its own. After an error
    the object stays incomplete, so that no parser takes it for the whole result.
    """

    def __init__(self, cli: CliContext, what: str, name: str) -> None:
        """`what`: the text of the bar."""
        cli.client()  # prompts for the password, which the bar would hide
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize
        self.style = OutputStyle(hex=cli.settings.hex, width=width)
        self.count = 0
        """The items so far."""
        self._cli = cli
        self._what = what
        self._opening = b'{"%s":[\n' % name.encode()
        self._is_json = cli.settings.write_out == "json"
        self._bar = ProgressBar(what)
        self._shown = ExitStack()
        self._buffer = bytearray()
        self._now = SystemClock().now
        self._flushed_at = self._now()

    def __enter__(self) -> Self:
        self._shown.enter_context(self._bar)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._flush()

    def add(self, item: Printable) -> None:
        """Appends an item in the format of --write-out."""
        if self._is_json:
            self._buffer += b"," if self.count else self._opening
        self._buffer += render(self._cli.settings.write_out, item, self.style)
        self.count += 1
        if len(self._buffer) >= FLUSH_BYTES:
            self._flush()
            self._shown.enter_context(self._bar)

    def progress(self, done: int, total: int) -> None:
        """Updates the bar, and prints the items that have waited long enough."""
        if self._buffer and self._now() - self._flushed_at >= FLUSH_S:
            self._flush()
            self._shown.enter_context(self._bar)
        self._bar.show(self._what, done, total)

    def finish(self, summary: dict[str, object]) -> None:
        """Ends the list. `summary`: the other fields of the JSON object, at least one."""
        if self._is_json:
            self._buffer += (b"" if self.count else self._opening) + b"]," + go.dump_json(summary).encode()[1:] + b"\n"

    def _flush(self) -> None:
        self._shown.close()
        output, self._buffer = bytes(self._buffer), bytearray()
        self._cli.write(output)
        self._flushed_at = self._now()
