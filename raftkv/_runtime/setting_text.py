"""Parses settings as environment files, shells and editors write them. All times and sizes in text are parsed here."""

import os
import re
from fractions import Fraction
from unicodedata import category

MAX_PASSWORD_BYTES = 72
"""bcrypt ignores further bytes."""
_MARKS = "\ufeff\u200b\u2060"
"""Byte order marks and zero-width spaces, which editors and web pages leave around a value."""
_JOINERS = "\u200c\u200d"
"""Zero-width joiners, which are part of Persian and Indic spelling, and of emoji."""
_QUOTES = {'"': '"', "'": "'", "\u201c": "\u201d", "\u2018": "\u2019"}
_NUMBER = r"[0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30}"
_DURATION_PART = re.compile(rf"({_NUMBER})([^\W\d_]+)")
_SECONDS: dict[str, Fraction | int] = {
    "ns": Fraction(1, 10**9),
    **dict.fromkeys(("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"), Fraction(1, 10**6)),
    "ms": Fraction(1, 1000),
} | {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400, "y": 365 * 86_400}
"""Go's units, and days, weeks and years."""
_SIZE = re.compile(rf"({_NUMBER})\s*([a-z]*)")
_BYTES: dict[str, int] = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", start=1)
    for suffix, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}
_BROKEN_LIST = re.compile(r"\s*,[ \t]*[\r\n]+\s*")


def clean_text(text: str) -> str:
    r"""Removes what files and editors add to a setting: byte order marks, line ends, and surrounding blanks and quotes.

    Docker passes `"data"` from environment files with its quotes, and Windows files leave `data\r`. Lists may have one item per
    line.
    """
    text = _BROKEN_LIST.sub(",", text.strip().strip(_MARKS).strip())
    while len(text) > 1 and text[-1] == _QUOTES.get(text[0]):
        text = text[1:-1].strip().strip(_MARKS).strip()
    return text


def is_printable(text: str) -> bool:
    """As `str.isprintable`, but accepts zero-width joiners in words."""
    return all(each.isprintable() or each in _JOINERS for each in text) and not has_stray_joiner(text)


def has_stray_joiner(text: str) -> bool:
    """Whether a joiner touches no letter or emoji beyond ASCII. Then it may hide blanks, quotes, `~` or `$HOME`."""
    touching = (text[max(0, found.start() - 1) : found.end() + 1] for found in re.finditer(f"[{_JOINERS}]+", text))
    return not all(any(not each.isascii() and category(each)[0] in "LMNS" for each in around) for around in touching)


def without_zero_width(text: str) -> str:
    """Returns the name under which releases up to 0.9 stored the data of a setting."""
    return "".join(each for each in text if each not in _MARKS + _JOINERS)


def misplaced_data(path: str) -> str:
    """For a path that has not been used yet. Returns an error text if it exists without zero-width characters; otherwise ""."""
    parts = path.split("/")
    for kept in range(len(parts)):  # the first parts may be the home or working directory, which kept such characters
        stripped = "/".join([*parts[:kept], *map(without_zero_width, parts[kept:])])
        if stripped != path and os.path.exists(stripped):  # noqa: PTH110 (pathlib loads slowly)
            return (
                f"{path!r} has not been used yet, but {stripped} exists, which raftkv 0.9 used instead: write that path. If its data "
                "belongs to something else, choose another path"
            )
    return ""


def has_stray_text(password: str) -> bool:
    """Whether a password from a file has blanks, quotes, a comment or invisible characters that its author may not have meant."""
    return clean_text(password) != password or not password.isprintable() or " # " in password


def duration_s(text: str, *, bare: str = "") -> float | None:
    """Returns the seconds in `100ms`, `1h30m`, `7d` or `0`. None: the text is invalid or negative.

    `bare` is the unit of a number without one, such as "s". By default only 0 needs no unit.
    """
    seconds = duration_in("s", text, bare=bare)
    return None if seconds is None else float(seconds)


def duration_in(unit: str, text: str, *, bare: str = "") -> Fraction | None:
    """Like `duration_s`, but exact and in multiples of `unit`."""
    text = text.strip()
    if re.fullmatch(_NUMBER, text):
        text += "s" if text == "0" else bare
    parts = _DURATION_PART.findall(text)
    if not parts or _DURATION_PART.sub("", text) or any(name not in _SECONDS for _, name in parts):
        return None
    return Fraction(sum(Fraction(number) * _SECONDS[name] for number, name in parts), _SECONDS[unit])


def not_a_duration(text: str, likely_unit: str = "") -> str:
    """Returns the error text for what `duration_s` rejects."""
    if re.fullmatch(_NUMBER, number := text.strip()):
        usual = f"{number}s for seconds, or {number}ms, {number}m, {number}h"
        return f"{text!r} needs a unit: write {number + likely_unit if likely_unit else usual}"
    return f"{text!r} is not a duration such as 500ms, 5s or 1h30m"


def size_bytes(text: str, *, bare: str = "B") -> int | None:
    """Returns the bytes in `4096`, `8G`, `10 MiB` or `1.5GB`. None: the text is invalid or negative.

    As in GNU coreutils, `G` and `GiB` are powers of 1024, and `GB` is a power of 1000. `bare` is the unit of a number without one.
    """
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None:
        return None
    factor = _BYTES.get(match[2] or bare.lower())
    if factor is None or (factor == 1 and "." in match[1]):  # in `1.000` the point may separate thousands
        return None
    return int(Fraction(match[1]) * factor)


def not_a_size(text: str) -> str:
    """Returns the error text for what `size_bytes` rejects."""
    return f"{text!r} is not a size such as 4096, 64kB, 10MiB or 8G"
