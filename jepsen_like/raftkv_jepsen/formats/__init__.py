"""Reads histories. The format is detected from the content."""

import re
from dataclasses import replace
from pathlib import Path

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import jepsen
from raftkv_jepsen.history import History, event_from_json, pair, read_events, read_json_array, read_text

__all__ = ["parse", "read"]


def read(path: Path) -> History:
    """Reads a history in any supported format.

    Raises:
        HistoryError: the file cannot be read or is not a history.
    """
    text = read_text(path)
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


def _is_json_lines(text: str) -> bool:
    """JSON objects begin with a quoted name, EDN maps with a keyword."""
    return text.lstrip().startswith("{") and text.lstrip()[1:].lstrip()[:1] in {'"', "", "}"}
