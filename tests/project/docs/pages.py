"""Parses the pages of the documentation: fenced blocks, and the commands in them."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
PAGES = (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
FENCE = re.compile(r"^( *)```(\w*)[^\n]*\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    """A fenced block of a page."""

    language: str
    text: str


class Example(NamedTuple):
    """A command, which may have several lines, and its output."""

    command: str
    output: str


def page_named(name: str) -> Path:
    """Returns the page with this stem, in whichever folder it is."""
    (page,) = (page for page in PAGES if page.stem == name)
    return page


def blocks(page: Path) -> list[Block]:
    """Returns the blocks in the order of the page."""
    return [Block(found[2], found[3]) for found in FENCE.finditer(page.read_text())]


def examples(block: str) -> Iterator[Example]:
    """Returns the commands after `$ `, with their continuation lines after `> `, and the output below each."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        lines = part.splitlines(keepends=True)
        more = next((number for number, line in enumerate(lines[1:], 1) if not line.startswith("> ")), len(lines))
        command = lines[0] + "".join(line[2:] for line in lines[1:more])
        yield Example(command.strip(), "".join(lines[more:]))
