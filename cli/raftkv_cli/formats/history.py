"""Prints the versions of a key, and their differences."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from difflib import unified_diff
from itertools import islice

from raftkv.pb import kv
from raftkv_cli.formats import go
from raftkv_cli.formats.fields import pair_fields
from raftkv_cli.formats.printable import Field, OutputStyle, Printable, Tabular, message_value
from raftkv_cli.formats.terminal import visible, visible_bytes
from raftkv_cli.formats.watch import type_name

COLUMNS = ("REVISION", "CHANGE", "VERSION", "VALUE")
TABLE_VALUE_CHARS = 60


@dataclass(frozen=True, slots=True)
class Version(Printable):
    """One put or deletion. Its columns have a width that is known beforehand, so that it can be printed alone."""

    message: kv.Event
    digits: int
    """Of the newest revision."""
    is_first: bool
    diff: Sequence[str] | None
    """The lines that replace the value, with --diff."""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        if self.is_first:
            yield self._aligned(COLUMNS[: 4 if self.diff is None else 3])
        room = max(20, style.width - len(self._aligned(COLUMNS)) + len(COLUMNS[-1]))
        row = cells(self.message, room, in_hex=style.hex)
        yield self._aligned(row if self.diff is None and row[-1] else row[:3])
        yield from (b"    " + visible(line, keep="\t").encode() for line in self.diff or ())

    def fields(self) -> Iterator[Field]:
        yield "Type", type_name(self.message)
        yield from pair_fields([self.message.kv], "")
        if self.diff is not None:
            yield "Diff", go.quote("\n".join(self.diff))
        yield "", ""

    def value(self) -> object:
        value: dict[str, object] = {"type": type_name(self.message), "kv": message_value(self.message.kv)}
        return value if self.diff is None else value | {"diff": list(self.diff)}

    def _aligned(self, row: Sequence[str]) -> bytes:
        widths = (max(len(COLUMNS[0]), self.digits), len("created"), max(len(COLUMNS[2]), self.digits))
        text = "  ".join(cell.ljust(width) for cell, width in zip(row, (*widths, 0), strict=False))
        return (text if len(row) == len(COLUMNS) else text.rstrip()).encode()


@dataclass(frozen=True, slots=True)
class VersionTable(Tabular):
    """All versions at once, for `-w table`, whose frame depends on every row."""

    rows: list[list[str]]

    def table(self) -> tuple[list[str], list[list[str]]]:
        return list(COLUMNS), self.rows

    def fields(self) -> Iterator[Field]:
        for row in self.rows:
            yield from zip(COLUMNS, row, strict=True)


def cells(event: kv.Event, value_chars: int, *, in_hex: bool) -> list[str]:
    """Returns a cell for each of COLUMNS. The value is escaped, and cut to `value_chars`."""
    pair = event.kv
    if event.type == kv.Event.DELETE:
        return [str(pair.mod_revision), "deleted", "", ""]
    value = (go.hex_escaped if in_hex else visible_bytes)(pair.value[: 4 * value_chars]).decode()
    if len(value) > value_chars:
        value = value[: value_chars - 3] + "..."
    return [str(pair.mod_revision), "created" if pair.version == 1 else "changed", str(pair.version), value]


def difference(event: kv.Event, older: kv.Event | None) -> list[str]:
    """Returns the lines of a unified diff, without file names. `older`: the previous event; None: there is none, or it is compacted."""
    new = event.kv.value
    if older is None and event.kv.version != 1:
        text = _text_lines(new)
        shown = [f"(binary, {len(new)} bytes)"] if text is None else [f" {line}" for line in text]
        return ["(the previous version is compacted)", *shown]
    old = older.kv.value if older else b""
    if old == new:
        return ["(same value)" if event.kv.version > 1 else "(empty value)"]
    before, after = _text_lines(old), _text_lines(new)
    if before is None or after is None:
        return [f"(binary, from {len(old)} to {len(new)} bytes)"]
    if old[-1:] in {b"", b"\n"} and new[-1:] in {b"", b"\n"}:  # otherwise an empty last line shows the final newline
        before, after = before[:-1], after[:-1]
    lines = list(islice(unified_diff(before, after, lineterm=""), 2, None))
    return lines[1:] if max(len(before), len(after)) == 1 else lines


def _text_lines(value: bytes) -> list[str] | None:
    """None: the value is not text."""
    try:
        return None if b"\0" in value else value.decode().split("\n") if value else []
    except UnicodeDecodeError:
        return None
