"""Users' text on a terminal. Names, keys, values and reasons may contain anything, and a terminal would execute some of it.

Only output to a terminal is escaped. Pipes and files get the text unchanged, because scripts read them.
"""

import re
import sys

import click

_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, marks that reverse the direction of text, and bytes that are not UTF-8."""
_SHORT = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}


def visible(text: str, *, keep: str = "") -> str:
    r"""Replaces what a terminal would execute by escapes such as `\x1b` and `\n`, except the characters in `keep`."""
    return _UNSAFE.sub(lambda found: found[0] if found[0] in keep else _escape(found[0]), text)


def visible_bytes(data: bytes, *, keep: str = "") -> bytes:
    """The same for bytes, which need not be UTF-8."""
    return visible(data.decode(errors="surrogateescape"), keep=keep).encode()


def echo(line: str, *, err: bool = False) -> None:
    """Prints one line that contains users' text, to stdout or to stderr."""
    click.echo(visible(line) if (sys.stderr if err else sys.stdout).isatty() else line, err=err)


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:  # surrogateescape: a byte that is not UTF-8
        return f"\\x{code - 0xDC00:02x}"
    return _SHORT.get(character) or (f"\\x{code:02x}" if code < 0x20 else f"\\u{code:04x}")
