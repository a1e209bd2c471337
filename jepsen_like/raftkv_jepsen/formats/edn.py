r"""A reader for EDN, the data notation of Clojure (github.com/edn-format/edn), as far as histories use it.

    nil true false 12 12N 3.5 3.5M "text" \c :keyword  :name/space symbol     atoms
    [1 2] (1 2) {:a 1} #{1 2}                                                 collections; commas are white space
    #inst "2026-01-01"  #some.Record{:a 1}                                    tagged: the tag is dropped, the value kept
    ; comment      #_ form (ignored)

Keywords become `Keyword`, a subclass of str, so that :ok and "ok" differ.
"""

import re
from collections.abc import Iterator
from functools import cached_property, lru_cache
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import MAX_DEPTH, TOO_DEEP


class Keyword(str):  # noqa: SLOT000  (it caches its name)
    """A keyword without its colon; `name` omits the namespace."""

    @cached_property
    def name(self) -> str:
        return str(self.rsplit("/", 1)[-1])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Keyword) and str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


TOKEN = re.compile(
    r"""(?: [\s,] | ;[^\n]*
    | (?P<string>"(?:[^"\\]|\\.)*")
    | (?P<open>\#\{|[\[({])
    | (?P<close>[\])}])
    | (?P<discard>\#_)
    | (?P<character>\\(?:newline|space|tab|return|u[0-9a-fA-F]{4}|.))
    | (?P<tag>\#[^\s,;"\[\](){}\#]+)
    | (?P<atom>[^\s,;"\[\](){}]+)
    | (?P<meta>\^)
    ) [\s,]*
    """,
    re.VERBOSE | re.DOTALL,
)
NUMBER = re.compile(r"[+-]?\d+N?\Z")
REAL = re.compile(r"[+-]?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?M?\Z")
ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", '"': '"', "\\": "\\"}
CHARACTERS = {"newline": "\n", "space": " ", "tab": "\t", "return": "\r"}
CONSTANTS = {"nil": None, "true": True, "false": False, "##NaN": float("nan"), "##Inf": float("inf"), "##-Inf": float("-inf")}
CLOSING = {"[": "]", "(": ")", "{": "}", "#{": "}"}
DISCARD = object()


def read_all(text: str, offsets: dict[int, int] | None = None) -> Iterator[Any]:
    """Returns all forms at the top level. `offsets` gets the position of each collection in the text, by its `id`.

    Raises:
        HistoryError: the text is not EDN.
    """
    stack: list[tuple[str, list[Any], int]] = []
    forms: list[Any] = []
    for kind, token, place in _tokens(text):
        if kind == "open":
            stack.append((token, forms, place))
            forms = []
            continue
        if kind == "close":
            if not stack or CLOSING[stack[-1][0]] != token:
                raise HistoryError(f"line {_line(text, place)}: {token!r} has no opening bracket")
            bracket, outer, begun = stack.pop()
            value = _collection(bracket, forms, text, begun)
            forms = outer
            if offsets is not None:
                offsets[id(value)] = begun
        elif kind == "discard":
            forms.append(DISCARD)
            continue
        else:
            value = _atom(kind, token)
        if forms and forms[-1] is DISCARD:
            forms.pop()
        else:
            forms.append(value)
        if not stack and forms and forms[-1] is not DISCARD:
            yield from forms
            forms = []
    if stack:
        raise HistoryError(f"line {_line(text, stack[-1][2])}: {stack[-1][0]!r} is never closed")


def _tokens(text: str) -> Iterator[tuple[str, str, int]]:
    place = depth = 0
    for match in TOKEN.finditer(text):
        begin, end = match.span()
        if begin != place:
            break
        place = end
        kind = match.lastgroup
        if kind is None or kind in {"tag", "meta"}:
            continue
        if kind == "open":
            depth += 1
            if depth > MAX_DEPTH:
                raise HistoryError(f"line {_line(text, begin)} {TOO_DEEP}")
        elif kind == "close":
            depth -= 1
        yield kind, match[kind], begin
    if place != len(text):
        raise HistoryError(f"line {_line(text, place)}: not EDN: {text[place : place + 20]!r}")


def _line(text: str, place: int) -> int:
    return text.count("\n", 0, place) + 1


@lru_cache(maxsize=1024)  # events repeat a few keywords
def _atom(kind: str, token: str) -> Any:
    if kind == "string":
        return ESCAPE.sub(_unescape, token[1:-1]) if "\\" in token else token[1:-1]
    if kind == "character":
        name = token[1:]
        return chr(int(name[1:], 16)) if len(name) == 5 and name[0] == "u" else CHARACTERS.get(name, name)
    if token[0] == ":":
        return Keyword(token[1:])
    if token in CONSTANTS:
        return CONSTANTS[token]
    if NUMBER.match(token):
        return int(token.rstrip("N"))
    return float(token.rstrip("M")) if REAL.match(token) else token


def _unescape(match: re.Match[str]) -> str:
    code = match.group(1)
    return chr(int(code[1:], 16)) if len(code) == 5 else ESCAPES.get(code, code)


def _collection(bracket: str, forms: list[Any], text: str, begun: int) -> Any:
    if bracket == "{":
        if len(forms) % 2:
            raise HistoryError(f"line {_line(text, begun)}: a map has a key without a value")
        return dict(zip(map(_key, forms[::2]), forms[1::2], strict=True))
    if bracket == "#{":
        return frozenset(map(_key, forms))
    return tuple(forms)


def _key(form: Any) -> Any:
    """Python's dicts are not hashable, but their pairs are."""
    return tuple((_key(name), _key(value)) for name, value in form.items()) if isinstance(form, dict) else form
