"""The file formats: writes JSON Lines, and reads them, the output of `etcdctl get -w json` and that of `consul kv export`."""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from io import StringIO
from itertools import chain
from json.encoder import encode_basestring
from typing import Any, NamedTuple

from raftkv.errors import ConfigError
from raftkv_cli.formats import go
from raftkv_cli.formats.terminal import visible
from raftkv_cli.options.parameter_types import is_unicode

SHOWN_KEY_BYTES = 200

_LINE_FIELDS = frozenset({"key", "key_base64", "value", "value_base64"})
_LISTING_FIELDS = frozenset({"header", "kvs", "more", "count"})
_LISTED_FIELDS = frozenset({"key", "value", "lease", "create_revision", "mod_revision", "version"})
_CONSUL_FIELDS = frozenset({"key", "value", "flags", "namespace", "partition"})
_LISTING_START = re.compile(rf'\s*\{{\s*"({"|".join(_LISTING_FIELDS)})"')
_KEY_FIELD = re.compile(r'"key"\s*:')
_NOT_UTF8 = "the text is not UTF-8; save the file as UTF-8, and write other bytes in base64"


class Record(NamedTuple):
    """A key of the input. `place`: its position, for error messages."""

    place: str
    key: bytes
    value: bytes
    leased: bool = False


class InputError(ConfigError):
    """The input cannot be imported."""

    def __init__(self, place: str, problem: str) -> None:
        super().__init__(f"{place}: {problem}. Nothing was written")


def quote_key(key: bytes) -> str:
    """Formats a key for a message."""
    return go.quote(key[:SHOWN_KEY_BYTES]) + ("..." if len(key) > SHOWN_KEY_BYTES else "")


def encode_line(key: bytes, value: bytes) -> str:
    """Returns one line. It has JSON escapes for all characters that a terminal would execute or an editor take for a line end."""
    line = f"{{{_encode_field('key', key)}, {_encode_field('value', value)}}}"
    return f"{line if line.isprintable() else visible(line)}\n"


def _encode_field(name: str, data: bytes) -> str:
    """Returns `"NAME": "text"`, or `"NAME_base64": "..."` if the data is not UTF-8."""
    try:
        return f'"{name}": {encode_basestring(data.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64": "{b64encode(data).decode()}"'


def read_records(lines: Iterator[str], *, drop_flags: bool) -> Iterator[Record]:
    """Yields the keys of any of the formats. Only JSON Lines are streamed. Raises InputError.

    Bytes that are not UTF-8 must arrive as surrogates, so that the error can name their line.
    """
    start = ""
    for line in lines:
        start += line
        if start.strip() not in {"", "{"}:
            break
    if start.lstrip().startswith("["):
        return _consul_records(start + "".join(lines), drop_flags=drop_flags)
    if _LISTING_START.match(start):
        return _listed_records(start + "".join(lines))
    return _line_records(chain(StringIO(start), lines))


def _line_records(lines: Iterable[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        place = f"line {number}"
        rule = "each line must be one JSON object" + (
            "" if line.endswith("\n") else "; an export that has failed ends like this"
        )
        fields = _parse(line.rstrip("\n"), number, rule)
        _check_fields(fields, _LINE_FIELDS, place)
        yield Record(place, _line_field(fields, "key", place), _line_field(fields, "value", place))


def _line_field(fields: dict[str, Any], name: str, place: str) -> bytes:
    encoded = f"{name}_base64"
    if (name in fields) == (encoded in fields):
        raise InputError(place, f'write exactly one of "{name}" and "{encoded}"')
    return _text(fields, name, place) if name in fields else _base64(fields, encoded, place)


def _listed_records(text: str) -> Iterator[Record]:
    """Protobuf's JSON omits empty fields: a key without "value" is empty, and a listing without "kvs" has no keys."""
    place = "the listing"
    listing = _parse(text, 1, "the input must be the output of one `etcdctl get -w json`")
    _check_fields(listing, _LISTING_FIELDS, place)
    entries = listing.get("kvs", [])
    if not isinstance(entries, list):
        raise InputError(place, '"kvs" must be an array')
    if listing.get("more"):
        raise InputError(place, 'it is partial ("more": true); list the keys again without --limit')
    if listing.get("count") and not entries:
        raise InputError(place, "it has a count but no keys; list them again without --count-only")
    for where, entry in _with_places(entries, text):
        _check_fields(entry, _LISTED_FIELDS, where)
        value = _base64(entry, "value", where) if "value" in entry else b""
        yield Record(where, _base64(entry, "key", where), value, leased=entry.get("lease", 0) not in (0, "0"))
    if entries and not any(entry.get("value") for entry in entries):
        raise InputError(
            place, "no key has a value; list them again without --keys-only, or use `raftkv export` if all values are empty"
        )


def _consul_records(text: str, *, drop_flags: bool) -> Iterator[Record]:
    for place, entry in _with_places(_parse(text, 1, "the input must be the output of one `consul kv export`"), text):
        if (
            not isinstance(entry, dict) or "flags" not in entry
        ):  # in another array, the values may be text that looks like base64
            raise InputError(
                place, 'an array must come from `consul kv export`, which writes "flags"; write other keys as JSON Lines'
            )
        _check_fields(entry, _CONSUL_FIELDS, place)
        key = _text(entry, "key", place)
        if entry["flags"] != 0 and not drop_flags:
            raise InputError(place, f"key {quote_key(key)} has Consul flags, which cannot be stored; pass --drop-flags")
        yield Record(place, key, _base64(entry, "value", place))


def _with_places(entries: list[Any], text: str) -> Iterator[tuple[str, Any]]:
    """The parser reports no positions, so the line of an entry is that of the next field "key" in the text."""
    positions = (found.start() for found in _KEY_FIELD.finditer(text))
    line, counted = 1, 0
    for number, entry in enumerate(entries, 1):
        position = next(positions, counted)
        line, counted = line + text.count("\n", counted, position), position
        yield f"line {line}, entry {number}", entry


def _unique_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has the same field twice")
    return fields


_DECODER = json.JSONDecoder(object_pairs_hook=_unique_fields)


def _parse(text: str, first_line: int, rule: str) -> Any:
    try:
        return _DECODER.decode(text)
    except json.JSONDecodeError as error:
        found = f", found {text[error.pos]!r}" if error.pos < len(text) else ""
        problem = f"invalid JSON at column {error.colno} ({error.msg.removesuffix(' at')}{found}); {rule}"
        raise InputError(
            f"line {first_line + error.lineno - 1}", problem if is_unicode(text) and "\0" not in text else _NOT_UTF8
        ) from None
    except (ValueError, RecursionError) as error:
        raise InputError(f"line {first_line}", f"invalid JSON ({error})") from None


def _check_fields(fields: object, known: frozenset[str], place: str) -> None:
    if not isinstance(fields, dict):
        raise InputError(place, 'expected an object such as {"key": "...", "value": "..."}')
    if not fields.keys() <= known:
        unknown = go.quote(min(fields.keys() - known)[:SHOWN_KEY_BYTES])
        raise InputError(place, f"unknown field {unknown}; the fields are {', '.join(sorted(known))}")


def _text(fields: dict[str, Any], name: str, place: str) -> bytes:
    text = fields.get(name)
    if not isinstance(text, str):
        raise InputError(place, f'"{name}" must be a string in double quotes')
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise InputError(place, _NOT_UTF8) from None


def _base64(fields: dict[str, Any], name: str, place: str) -> bytes:
    try:
        return b64decode(_text(fields, name, place), validate=True)
    except ValueError:
        raise InputError(place, f'"{name}" is not base64') from None
