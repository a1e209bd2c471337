"""Reads histories. The format is detected from the content."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import edn, jepsen
from raftkv_jepsen.history import History, LoadedHistory, event_from_json, pair, read_events, read_json_array, read_text

__all__ = ["load", "parse", "read"]


def read(path: Path) -> History:
    """Reads a history in any supported format.

    Raises:
        HistoryError: the file cannot be read or is not a history.
    """
    return _parse_file(path, read_text(path))


def load(path: Path, text: str) -> LoadedHistory:
    """Parses the text of a file as `read` does, and keeps it to find the line of each event."""
    history = _parse_file(path, text)
    if history.format == jepsen.CONSOLE_LOG or _is_json_lines(text):
        return LoadedHistory.of(history)
    return replace(LoadedHistory.of(history), find_lines=partial(_lines, text, history.format))


def _parse_file(path: Path, text: str) -> History:
    try:
        return parse(text)
    except HistoryError as error:
        raise HistoryError(f"{path}: {error}") from error


def parse(text: str) -> History:
    """Parses a history.

    Raises:
        HistoryError: the text is not a history.
    """
    if not text.strip():
        raise HistoryError("the file is empty")
    if _is_json_lines(text):
        skipped: list[str] = []
        places = [f"line {number}" for number, line in enumerate(text.split("\n"), 1) if line.strip()]
        return replace(pair(read_events(text, skipped)), skipped=skipped, places=places)
    if re.match(r'\s*\[\s*\{\s*"', text):
        elements = read_json_array(text)
        if any(map(jepsen.is_json_event, elements)):
            return jepsen.read_json(elements)
        return pair(event_from_json(each, number, "element") for number, each in enumerate(elements, 1))
    if jepsen.is_console_log(text):
        return jepsen.read_console_log(text)
    if jepsen.is_edn(text):
        return jepsen.read_edn(text)
    raise HistoryError("neither JSON lines, nor EDN, nor a console log of Jepsen")


def _lines(text: str, format_name: str) -> dict[str, str]:
    unit = {"raftkv": "event", jepsen.JSON_ARRAY: "element"}.get(format_name, "form")
    offsets = _edn_offsets if unit == "form" else _json_offsets
    lines = {}
    line, previous = 1, 0
    for number, offset in enumerate(offsets(text), 1):
        line += text.count("\n", previous, offset)
        previous = offset
        lines[f"{unit} {number}"] = f"line {line}"
    return lines


def _json_offsets(text: str) -> Iterator[int]:
    decoder = json.JSONDecoder()
    begin = text.find("{")
    while begin >= 0:
        yield begin
        _, end = decoder.raw_decode(text, begin)
        begin = text.find("{", end)


def _edn_offsets(text: str) -> Iterator[int]:
    offsets: dict[int, int] = {}
    for form in edn.read_all(text, offsets):
        for event in form if isinstance(form, tuple) else [form]:
            yield offsets[id(event)]


def _is_json_lines(text: str) -> bool:
    """JSON objects begin with a quoted name, EDN maps with a keyword."""
    return text.lstrip().startswith("{") and text.lstrip()[1:].lstrip()[:1] in {'"', "", "}"}
