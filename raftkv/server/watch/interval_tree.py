"""Finds the ranges that contain a key: a treap by the ranges' starts, in which each node knows the furthest end in its subtree.

    find(key)     O(matches * log n): skips subtrees that end before the key or start after it
    add, remove   O(log n)

Priorities come from the given random source, so no order of additions makes the tree deep.
"""

from bisect import bisect_left
from random import Random

KeyInterval = tuple[bytes, bytes | None]
"""[first, end); `end` None: everything from `first` on."""


class _Node[T]:
    """One range and its values.

    Invariant: `reach` is the furthest end in the subtree; None: no end.
    """

    __slots__ = ("end", "first", "left", "priority", "reach", "right", "values")

    def __init__(self, first: bytes, end: bytes | None, priority: float) -> None:
        self.first = first
        self.end = end
        self.priority = priority
        self.reach = end
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None
        self.values: list[T] = []

    def update_reach(self) -> _Node[T]:
        """Updates `reach` after a change of a child."""
        reach = self.end
        for child in (self.left, self.right):
            if child is not None and reach is not None and (child.reach is None or child.reach > reach):
                reach = child.reach
        self.reach = reach
        return self


class IntervalTree[T]:
    """Key ranges, each with values."""

    __slots__ = ("_rng", "_root", "_size")

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._root: _Node[T] | None = None
        self._size = 0

    def __len__(self) -> int:
        """Returns the number of different ranges."""
        return self._size

    def add(self, first: bytes, end: bytes | None, value: T) -> None:
        """Adds a value to a range."""
        node = self._node(first, end)
        if node is None:
            node = _Node(first, end, self._rng.random())
            self._root = _insert(self._root, node)
            self._size += 1
        node.values.append(value)

    def remove(self, first: bytes, end: bytes | None, value: T) -> None:
        """Removes a value that was added to the range."""
        node = self._node(first, end)
        assert node is not None, "the range was never added"
        node.values.remove(value)
        if not node.values:
            self._root = _delete(self._root, (first, end))
            self._size -= 1

    def find(self, key: bytes, found: list[T]) -> None:
        """Appends the values of all ranges that contain the key to `found`."""
        _find(self._root, key, found)

    def find_any(self, keys: list[bytes], found: list[T]) -> None:
        """Appends the values of all ranges that contain one of the sorted keys to `found`, each once."""
        _find_any(self._root, keys, 0, found)

    def _node(self, first: bytes, end: bytes | None) -> _Node[T] | None:
        node, place = self._root, (first, end)
        while node is not None:
            here = (node.first, node.end)
            if here == place:
                return node
            node = node.left if _before(place, here) else node.right
        return None


def _find[T](node: _Node[T] | None, key: bytes, found: list[T]) -> None:
    while node is not None and (node.reach is None or key < node.reach):
        if node.first <= key:
            if node.end is None or key < node.end:
                found += node.values
            if node.right is not None:
                _find(node.right, key, found)
        node = node.left


def _find_any[T](node: _Node[T] | None, keys: list[bytes], at: int, found: list[T]) -> None:
    """All keys before `keys[at]` precede the ranges of the subtree."""
    while node is not None and at < len(keys) and (node.reach is None or keys[at] < node.reach):
        _find_any(node.left, keys, at, found)
        at = bisect_left(keys, node.first, at)
        if at < len(keys) and (node.end is None or keys[at] < node.end):
            found += node.values
        node = node.right


def _before(one: KeyInterval, other: KeyInterval) -> bool:
    """Returns whether `one` sorts before `other`: by start, then by end; no end is the last."""
    if one[0] != other[0]:
        return one[0] < other[0]
    if one[1] is None or other[1] is None:
        return one[1] is not None
    return one[1] < other[1]


def _insert[T](root: _Node[T] | None, node: _Node[T]) -> _Node[T]:
    if root is None:
        return node
    if node.priority > root.priority:
        node.left, node.right = _split(root, (node.first, node.end))
        return node.update_reach()
    if _before((node.first, node.end), (root.first, root.end)):
        root.left = _insert(root.left, node)
    else:
        root.right = _insert(root.right, node)
    return root.update_reach()


def _split[T](root: _Node[T] | None, place: KeyInterval) -> tuple[_Node[T] | None, _Node[T] | None]:
    """Splits a tree into the ranges before `place` and those after it."""
    if root is None:
        return None, None
    if _before((root.first, root.end), place):
        root.right, after = _split(root.right, place)
        return root.update_reach(), after
    before, root.left = _split(root.left, place)
    return before, root.update_reach()


def _delete[T](root: _Node[T] | None, place: KeyInterval) -> _Node[T] | None:
    assert root is not None, "the range was never added"
    here = (root.first, root.end)
    if here == place:
        return _merge(root.left, root.right)
    if _before(place, here):
        root.left = _delete(root.left, place)
    else:
        root.right = _delete(root.right, place)
    return root.update_reach()


def _merge[T](before: _Node[T] | None, after: _Node[T] | None) -> _Node[T] | None:
    if before is None or after is None:
        return before or after
    if before.priority > after.priority:
        before.right = _merge(before.right, after)
        return before.update_reach()
    after.left = _merge(before, after.left)
    return after.update_reach()
