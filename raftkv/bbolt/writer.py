"""Writes a database from sorted rows, page by page in the order of the file.

The trees grow from their leaves: a page is complete, and leaves, when the next row no longer fits. Each level has one page in
progress, so memory does not depend on the number of rows.

    meta | meta | freelist (empty) | tree of the first bucket | ... | tree of the root bucket
                                     leaves before the branches that name them

The meta pages come first but name the last page. Therefore all rows are read twice: once to count the pages, once to write them.
"""

from collections.abc import Callable, Iterable, Iterator

from raftkv.bbolt.layout import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    BUCKET_HEADER,
    FREELIST,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    PAGE_SIZE,
    Meta,
)

Row = tuple[bytes, bytes]
"""Key and value. bbolt allows no empty keys."""

_FREELIST_PAGE = 2
_FIRST_PAGE = 3
_ELEMENT_BYTES = 16
"""The size of a leaf element and of a branch element, without key and value."""


def database_pages(buckets: Callable[[], Iterable[tuple[bytes, Iterable[Row]]]]) -> Iterator[bytes]:
    """The pages of a database.

    `buckets` is called twice and must return the same names and rows, both in ascending order. While the pages are counted, this
    yields empty strings, each after the rows of about one page, so that the caller can pause there.
    """
    counted = _Layout()
    for _ in counted.pages(buckets()):
        yield b""
    for page_id in (0, 1):
        # The first page counts. bbolt writes transaction n to page n % 2, so the next one replaces the other page.
        yield Meta(PAGE_SIZE, counted.root, _FREELIST_PAGE, counted.next_page, 2 - page_id).encode(page_id)
    yield HEADER.pack(_FREELIST_PAGE, FREELIST, 0, 0).ljust(PAGE_SIZE, b"\0")
    written = _Layout()
    for page in written.pages(buckets()):
        yield page.encode()
    assert written.next_page == counted.next_page, "the rows changed while they were written"


class _TreePage:
    """A page of a tree."""

    __slots__ = ("elements", "flags", "page_id", "size")

    def __init__(self, flags: int) -> None:
        self.flags = flags
        self.page_id = 0
        self.elements: list[tuple[int, bytes, bytes]] = []
        """In a leaf: element flags, key, value. In a branch: page id of the child, its first key, nothing."""
        self.size = HEADER.size

    def add(self, element: tuple[int, bytes, bytes]) -> None:
        self.elements.append(element)
        self.size += _ELEMENT_BYTES + len(element[1]) + len(element[2])

    def pop(self) -> tuple[int, bytes, bytes]:
        element = self.elements.pop()
        self.size -= _ELEMENT_BYTES + len(element[1]) + len(element[2])
        return element

    @property
    def page_count(self) -> int:
        """The number of pages of the file that it needs, with overflow pages."""
        return -(-self.size // PAGE_SIZE)

    def encode(self) -> bytes:
        heads = [HEADER.pack(self.page_id, self.flags, len(self.elements), self.page_count - 1)]
        data: list[bytes] = []
        position = _ELEMENT_BYTES * len(self.elements)
        for number, key, value in self.elements:
            if self.flags == LEAF:
                heads.append(LEAF_ELEMENT.pack(number, position, len(key), len(value)))
            else:
                heads.append(BRANCH_ELEMENT.pack(position, len(key), number))
            data += (key, value)
            position += len(key) + len(value) - _ELEMENT_BYTES
        return b"".join(heads + data).ljust(self.page_count * PAGE_SIZE, b"\0")


class _Layout:
    """Assigns rows to pages, and page ids to pages."""

    def __init__(self) -> None:
        self.next_page = _FIRST_PAGE
        self.root = 0
        """Page id of the root of the last tree; at the end, that of the root bucket."""

    def pages(self, buckets: Iterable[tuple[bytes, Iterable[Row]]]) -> Iterator[_TreePage]:
        """All pages of all buckets, then those of the root bucket."""
        roots: list[tuple[int, bytes, bytes]] = []
        for name, rows in buckets:
            yield from self._tree((0, key, value) for key, value in rows)
            roots.append((BUCKET, name, BUCKET_HEADER.pack(self.root, 0)))
        yield from self._tree(roots)

    def _tree(self, elements: Iterable[tuple[int, bytes, bytes]]) -> Iterator[_TreePage]:
        """The pages of one tree; without elements, an empty leaf."""
        levels = [_TreePage(LEAF)]
        leaf = levels[0]
        for element in elements:
            size = leaf.size + _ELEMENT_BYTES + len(element[1]) + len(element[2])
            if size <= PAGE_SIZE:  # most rows fit, and `_add` would cost more than reading them
                leaf.elements.append(element)
                leaf.size = size
            else:
                yield from self._add(levels, 0, element)
                leaf = levels[0]
        level = 0
        while level < len(levels):
            page = self._place(levels[level])
            yield page
            level += 1
            if level < len(levels):
                yield from self._add(levels, level, (page.page_id, page.elements[0][1], b""))

    def _add(self, levels: list[_TreePage], level: int, element: tuple[int, bytes, bytes]) -> Iterator[_TreePage]:
        """Adds an element to the page in progress of a level. If it does not fit, that page is complete and becomes a child of
        the level above.
        """
        if level == len(levels):
            levels.append(_TreePage(BRANCH))
        page = levels[level]
        # bbolt wants two children in every branch, so the last one moves to the new page.
        fewest = 3 if level else 1
        if page.size + _ELEMENT_BYTES + len(element[1]) + len(element[2]) > PAGE_SIZE and len(page.elements) >= fewest:
            levels[level] = _TreePage(page.flags)
            if level:
                levels[level].add(page.pop())
            yield self._place(page)
            yield from self._add(levels, level + 1, (page.page_id, page.elements[0][1], b""))
        levels[level].add(element)

    def _place(self, page: _TreePage) -> _TreePage:
        page.page_id = self.root = self.next_page
        self.next_page += page.page_count
        return page
