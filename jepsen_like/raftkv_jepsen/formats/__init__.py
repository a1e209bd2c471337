"""Reads histories. The format is detected from the content."""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import edn, jepsen
from raftkv_jepsen.formats.json_events import COMMENT_MARKS, event_from_json, read_events, read_json_array
from raftkv_jepsen.history import History, LoadedHistory, pair

__all__ = ["load", "parse"]

_COMMENT_LINE = rf"(?:{'|'.join(map(re.escape, COMMENT_MARKS))}).*\s*"
_JSON_LINES = re.compile(rf'\s*(?:{_COMMENT_LINE})*+\{{\s*(?:["}}]|\Z)')
"""JSON objects begin with a quoted name, EDN maps with a keyword. Comments match so that the error can name them."""


def load(path: Path, text: str, *, has_chosen_order: bool = False, may_be_cut: bool = False) -> LoadedHistory:
    """Parses the text of a file as `parse` does, and keeps it to find the line of each event."""
    try:
        history = LoadedHistory.of(parse(text, has_chosen_order=has_chosen_order, may_be_cut=may_be_cut))
    except HistoryError as error:
        raise HistoryError(f"{path}: {error}") from error
    history.has_chosen_order = has_chosen_order
    if history.format != jepsen.CONSOLE_LOG and not _JSON_LINES.match(text):
        history.find_lines = partial(_lines, text, history.format)
    return history


def parse(text: str, *, has_chosen_order: bool = False, may_be_cut: bool = False) -> History:
    """Parses a history. `has_chosen_order`: Jepsen's `index` may go back. `may_be_cut`: a recorder has appended the lines.

    Raises:
        HistoryError: the text is not a history.
    """
    if not text.strip():
        raise HistoryError("the file is empty")
    if _JSON_LINES.match(text):
        skipped: list[str] = []
        places = [f"line {number}" for number, line in enumerate(text.split("\n"), 1) if line.strip()]
        events = read_events(text, skipped if may_be_cut else None)
        return replace(pair(events, places[: len(events)]), skipped=skipped)
    if re.match(r'\s*\[\s*\{\s*"', text):
        elements = read_json_array(text)
        if any(map(jepsen.is_json_event, elements)):
            return jepsen.read_json(elements, has_chosen_order=has_chosen_order)
        return pair(event_from_json(each, number, "element") for number, each in enumerate(elements, 1))
    if jepsen.is_console_log(text):
        return jepsen.read_console_log(text)
    if jepsen.is_edn(text):
        return jepsen.read_edn(text, has_chosen_order=has_chosen_order)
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
