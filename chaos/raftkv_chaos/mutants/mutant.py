"""A planted bug: an edit of the source text, and the finders that should notice it."""

import ast
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.util import find_spec
from io import StringIO
from pathlib import Path
from textwrap import dedent
from tokenize import COMMENT, DEDENT, ENDMARKER, INDENT, NEWLINE, NL, TokenError, generate_tokens
from typing import NamedTuple

_LAYOUT = {COMMENT, DEDENT, ENDMARKER, INDENT, NEWLINE, NL}
"""Tokens that only depend on formatting."""


class StaleEditError(Exception):
    """The source does not contain the text that an edit replaces."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Replaces `old`, which must occur exactly once in a function or class, with `new`.

    Only tokens are compared, so line breaks, indentation, comments and trailing commas may differ. Both snippets may be indented
    like a docstring; the lines of `new` follow the indentation of the line in which `old` begins.
    """

    module: str
    scope: str
    """The qualified name of the function or class, such as `Leader.propose`; empty for the whole module."""
    old: str
    new: str

    def apply(self, source: str) -> str:
        """Returns the source with the bug.

        Raises:
            StaleEditError: the scope does not exist, or does not have `old` exactly once.
        """
        lines = source.splitlines(keepends=True)
        wanted = [token.text for token in _tokens(_plain(self.old))]
        if not wanted:
            raise StaleEditError("old has no code")
        found = [
            (part[0].begin, part[-1].end)
            for first, last in _scopes(source, self.scope)
            for part in _occurrences(wanted, _tokens("".join(lines[first - 1 : last]), first))
        ]
        if len(found) != 1:
            raise StaleEditError(f"{self.module}:{self.scope} contains {len(found)} times:\n{self.old}")
        (first, column), (last, end) = found[0]
        line = lines[first - 1]
        margin = line[: len(line) - len(line.lstrip())]
        new = _plain(self.new).replace("\n", "\n" + margin)
        return "".join([*lines[: first - 1], line[:column], new, lines[last - 1][end:], *lines[last:]])


@dataclass(frozen=True, slots=True)
class Mutant:
    """A planted bug."""

    id: str
    """The first letter is the group. R (Raft), D (disk), K (keys), W (watch), L (lease), E (lock and election), O (overload) and
    S (permissions) are known bugs of other systems; the other groups are our own.
    A letter at the end distinguishes variants.
    """
    title: str
    edits: tuple[Edit, ...]
    finders: tuple[str, ...]
    """The finders to run (raftkv_chaos.mutants.finders); those of one kind in this order."""
    equivalent: str = ""
    """Why the bug has no observable effect, if so."""

    @property
    def modules(self) -> Iterator[str]:
        """The modules that the bug changes."""
        return iter(dict.fromkeys(edit.module for edit in self.edits))


def edited(module: str, source: str, edits: Iterable[Edit]) -> str:
    """Returns the source of a module with those of the edits that concern it. Raises StaleEditError."""
    for edit in edits:
        if edit.module == module:
            source = edit.apply(source)
    return source


def load_mutants(text: str) -> list[Mutant]:
    """Returns the bugs of a TOML file, in which each is a table with the fields of `Edit`, or an array of such tables.

    Raises:
        ValueError: the text is not such a file, or an edit does not fit the source.
    """
    mutants = []
    for name, tables in tomllib.loads(text).items():
        try:
            rows = [{"scope": ""} | table for table in (tables if isinstance(tables, list) else [tables])]
            title = " ".join(row.pop("title", "") for row in rows).strip()
            edits = tuple(Edit(**row | {"module": row["module"].removesuffix(".py").replace("/", ".")}) for row in rows)
            mutants.append(Mutant(name, title, edits, ("all",)))
            for module in mutants[-1].modules:
                compile(edited(module, source_of(module).read_text(), edits), module, "exec")
        except TypeError, KeyError, AttributeError:
            raise ValueError(
                f"{name} must be a table with the texts module, old and new; scope and title are optional"
            ) from None
        except (StaleEditError, SyntaxError) as error:
            raise ValueError(f"{name}: {error}") from None
    if not mutants:
        raise ValueError("the file has no bug")
    return mutants


@dataclass(frozen=True, slots=True)
class OneEdit:
    """Creates mutants with a single edit: the rows of the catalogue."""

    finders: tuple[str, ...] = ()
    """For rows that name none."""

    def __call__(  # noqa: PLR0917 (the columns of a table)
        self, identifier: str, title: str, module: str, scope: str, old: str, new: str, finders: tuple[str, ...] = ()
    ) -> Mutant:
        return Mutant(identifier, title, (Edit(module, scope, old, new),), finders or self.finders)


@dataclass(frozen=True, slots=True)
class Impossible:
    """A known bug that cannot be planted, because raftkv has no corresponding code."""

    id: str
    title: str
    reason: str


def source_of(module: str) -> Path:
    """Returns the path of a module's source, found without importing the module itself.

    Raises:
        StaleEditError: there is no such module, or only a compiled one.
    """
    package, *names = module.split(".")
    spec = find_spec(package) if package == "raftkv" and names else None
    for folder in (spec.submodule_search_locations or ()) if spec is not None else ():
        path = Path(folder, *names).with_suffix(".py")
        if path.exists():
            return path
    raise StaleEditError(f"{module} is not a module of the package raftkv with a source file")


class _SourceToken(NamedTuple):
    text: str
    begin: tuple[int, int]
    """(line from 1, column from 0)"""
    end: tuple[int, int]


def _tokens(source: str, first: int = 1) -> list[_SourceToken]:
    """Returns the tokens of a scope or a snippet, without layout. `first` is the number of its first line."""
    found: list[_SourceToken] = []
    try:
        for token in generate_tokens(StringIO(source).readline):
            if token.type in _LAYOUT:
                continue
            if token.string in {")", "]", "}"} and found and found[-1].text == ",":
                found.pop()
            (begin, column), (end, end_column) = token.start, token.end
            found.append(_SourceToken(token.string, (begin + first - 1, column), (end + first - 1, end_column)))
    except TokenError:
        pass  # a snippet may end inside brackets
    return found


def _occurrences(wanted: list[str], tokens: list[_SourceToken]) -> Iterator[list[_SourceToken]]:
    texts = [token.text for token in tokens]
    for start in range(len(texts) - len(wanted) + 1):
        if texts[start : start + len(wanted)] == wanted:
            yield tokens[start : start + len(wanted)]


def _plain(snippet: str) -> str:
    return dedent(snippet).strip()


def _scopes(source: str, name: str) -> list[tuple[int, int]]:
    """Returns the first and last line of each function or class with this name. A property and its setter have the same."""
    if not name:
        return [(1, source.count("\n") + 1)]
    nodes: list[ast.AST] = [ast.parse(source)]
    for part in name.split("."):
        nodes = [child for node in nodes for child in _definitions(node) if child.name == part]
    return [(node.lineno, node.end_lineno or node.lineno) for node in nodes if isinstance(node, ast.stmt)]


def _definitions(node: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef]:
    """Returns the functions and classes directly inside a node, including those below `if` and `try`."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield child
        elif not isinstance(child, ast.expr):
            yield from _definitions(child)
