"""Writes a database from sorted rows, in one pass and in the order of the file.

The trees grow from their leaves: a node is complete, and leaves, when it has NODE_BYTES. Each level has one node in progress, so
memory does not depend on the number of rows.

    meta | meta | tree of the first bucket | ... | tree of the last | free pages | root bucket
                  leaves before the branches that name them

The meta pages come first but name the root bucket, which is written last. So its place is reserved from the sizes of the buckets: a
node wastes less than a page, and what the nodes leave unused stays free. Nodes have many pages, so that this is little. bbolt reads
nodes of any size, and splits one when it first changes it. As in etcd's own files there is no freelist, so bbolt searches the free pages
when it opens the file.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from raftkv.server.replica.backup.bbolt.layout import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    BUCKET_HEADER,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    NO_FREELIST,
    PAGE_SIZE,
    Meta,
)

Row = tuple[bytes, bytes]
"""Key and value. bbolt allows no empty keys."""

NODE_BYTES = 128 * 1024
"""The elements, keys and values of every node but the last of its level have at least this size."""

_FIRST_PAGE = 2
_ELEMENT_BYTES = 16
"""The size of a leaf element and of a branch element, without key and value."""
_MIN_CHILDREN = 2
"""Of a branch. With fewer, bbolt would panic when it merges nodes."""


class Bucket(NamedTuple):
    """The rows of a bucket, and upper bounds for their sizes."""

    name: bytes
    batches: Iterable[Sequence[Row]]
    """The rows in ascending order. A list may be empty."""
    rows: int
    size: int
    """Of all keys and values."""
    longest_key: int

    @classmethod
    def of(cls, name: bytes, rows: Iterable[Row]) -> Bucket:
        """Returns a bucket whose rows are all in memory. They may have any order."""
        ordered = sorted(rows)
        size = sum(len(key) + len(value) for key, value in ordered)
        return cls(name, [ordered], len(ordered), size, max((len(key) for key, _ in ordered), default=0))


def database_pages(buckets: Sequence[Bucket]) -> Iterator[bytes]:
    """The pages of a database, about a node at a time. The names of the buckets ascend.

    Each step takes at most one batch of rows, so that the caller can pause there. It yields an empty string if no node is complete.
    """
    root = _FIRST_PAGE + sum(map(_max_pages, buckets))
    root_bytes = sum(_ELEMENT_BYTES + len(bucket.name) + BUCKET_HEADER.size for bucket in buckets)
    end = root + _pages(HEADER.size + root_bytes)
    for page_id in (0, 1):
        # The first page counts. bbolt writes transaction n to page n % 2, so the next one replaces the other page.
        yield Meta(PAGE_SIZE, root, NO_FREELIST, end, 2 - page_id).encode(page_id)
    next_page = _FIRST_PAGE
    roots: list[Row] = []
    for bucket in buckets:
        tree = _Tree(next_page)
        yield from tree.nodes(bucket.batches)
        roots.append((bucket.name, BUCKET_HEADER.pack(tree.root, 0)))
        next_page = tree.next_page
    assert next_page <= root, "the buckets are larger than their stated sizes"
    for free_bytes in range((root - next_page) * PAGE_SIZE, 0, -NODE_BYTES):
        yield bytes(min(free_bytes, NODE_BYTES))
    yield _leaf(root, roots, flags=BUCKET)


def _max_pages(bucket: Bucket) -> int:
    pages, size, max_nodes = 0, bucket.rows * _ELEMENT_BYTES + bucket.size, bucket.rows
    while True:
        nodes = max(1, min(max_nodes, size // NODE_BYTES + 1))
        pages += (size + nodes * HEADER.size) // PAGE_SIZE + nodes
        if nodes == 1:
            return pages
        size, max_nodes = nodes * (_ELEMENT_BYTES + bucket.longest_key), nodes // _MIN_CHILDREN


def _pages(size: int) -> int:
    return -(-size // PAGE_SIZE)


class _Branch:
    """A branch in progress."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        """First key and page id."""
        self.size = 0
        """Without the last _MIN_CHILDREN children, which the next branch of the level needs."""


class _Tree:
    """Assigns the rows of a bucket to nodes, and page ids to nodes."""

    def __init__(self, first_page: int) -> None:
        self.next_page = first_page
        self.root = 0
        """Page id of the last node so far."""
        self._branches: list[_Branch] = []
        """By level, from the parents of the leaves upwards."""

    def nodes(self, batches: Iterable[Sequence[Row]]) -> Iterator[bytes]:
        """All nodes; without rows, an empty leaf."""
        rows: list[Row] = []
        size = 0
        for batch in batches:
            for row in batch:
                rows.append(row)
                size += _ELEMENT_BYTES + len(row[0]) + len(row[1])
                if size >= NODE_BYTES:
                    yield from self._place(0, rows[0][0], _leaf(self.next_page, rows))
                    rows, size = [], 0
            yield b""
        if rows or not self._branches:
            yield from self._place(0, rows[0][0] if rows else b"", _leaf(self.next_page, rows))
        level = 0
        while len(children := self._branches[level].children) > 1:
            level += 1
            yield from self._place(level, children[0][0], _branch(self.next_page, children))

    def _place(self, level: int, first_key: bytes, node: bytes) -> Iterator[bytes]:
        """Yields a complete node, and adds it to its parent, which that may complete."""
        self.root = self.next_page
        self.next_page += len(node) // PAGE_SIZE
        yield node
        if level == len(self._branches):
            self._branches.append(_Branch())
        parent = self._branches[level]
        parent.children.append((first_key, self.root))
        if len(parent.children) > _MIN_CHILDREN:
            parent.size += _ELEMENT_BYTES + len(parent.children[-_MIN_CHILDREN - 1][0])
        if parent.size >= NODE_BYTES and len(parent.children) >= 2 * _MIN_CHILDREN:
            children = parent.children[:-_MIN_CHILDREN]
            parent.children, parent.size = parent.children[-_MIN_CHILDREN:], 0
            yield from self._place(level + 1, children[0][0], _branch(self.next_page, children))


def _leaf(page_id: int, rows: list[Row], *, flags: int = 0) -> bytes:
    elements, pack = [], LEAF_ELEMENT.pack
    position = _ELEMENT_BYTES * len(rows)
    for key, value in rows:
        key_bytes, value_bytes = len(key), len(value)
        elements.append(pack(flags, position, key_bytes, value_bytes))
        position += key_bytes + value_bytes - _ELEMENT_BYTES
    return _node(page_id, LEAF, elements, chain.from_iterable(rows), position)


def _branch(page_id: int, children: list[tuple[bytes, int]]) -> bytes:
    elements = []
    position = _ELEMENT_BYTES * len(children)
    for key, child in children:
        elements.append(BRANCH_ELEMENT.pack(position, len(key), child))
        position += len(key) - _ELEMENT_BYTES
    return _node(page_id, BRANCH, elements, [key for key, _ in children], position)


def _node(page_id: int, flags: int, elements: list[bytes], data: Iterable[bytes], data_bytes: int) -> bytes:
    size = HEADER.size + _ELEMENT_BYTES * len(elements) + data_bytes
    header = HEADER.pack(page_id, flags, len(elements), _pages(size) - 1)
    return b"".join([header, *elements, *data, bytes(-size % PAGE_SIZE)])
