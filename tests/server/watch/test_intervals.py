"""The interval tree, compared with a list."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.server.watch.interval_tree import IntervalTree
from raftkv.server.watch.watch_filter import FilterIndex, WatchFilter
from tests.campaigns import campaign

KEYS = st.binary(max_size=3)
RANGES = st.tuples(KEYS, st.one_of(st.none(), KEYS))


@settings(max_examples=campaign(50, 150), deadline=None)
@given(st.lists(st.tuples(RANGES, st.booleans()), max_size=40), st.lists(KEYS, max_size=10))
def test_interval_tree_finds_the_same_ranges_as_a_list(
    changes: list[tuple[tuple[bytes, bytes | None], bool]], keys: list[bytes]
) -> None:
    intervals: IntervalTree[int] = IntervalTree(random.Random(1))
    plain: list[tuple[bytes, bytes | None, int]] = []
    for number, ((first, end), remove) in enumerate(changes):
        if remove and plain:
            intervals.remove(*plain.pop(number % len(plain)))
        else:
            intervals.add(first, end, number)
            plain.append((first, end, number))
    assert len(intervals) == len({(first, end) for first, end, _ in plain})
    any_found: list[int] = []
    intervals.find_any(sorted(keys), any_found)
    assert sorted(any_found) == [
        n for first, end, n in plain if any(first <= key and (end is None or key < end) for key in keys)
    ]
    for key in keys:
        found: list[int] = []
        intervals.find(key, found)
        assert sorted(found) == sorted(n for first, end, n in plain if first <= key and (end is None or key < end))


def test_interval_tree_visits_few_nodes() -> None:
    intervals: IntervalTree[int] = IntervalTree(random.Random(1))
    for number in range(10_000):
        intervals.add(b"%05d/" % number, b"%05d0" % number, number)
    found: list[int] = []
    intervals.find(b"04711/x", found)
    assert found == [4711]
    assert _depth(intervals._root) < 60


def test_filter_index_finds_keys_prefixes_and_the_whole_range() -> None:
    index: FilterIndex[str] = FilterIndex(random.Random(1))
    interests = {
        "key": WatchFilter(b"a/b", b""),
        "prefix": WatchFilter(b"a/", b"a0"),
        "rest": WatchFilter(b"a/b", b"\0"),
        "all": WatchFilter(b"\0", b"\0"),
        "other": WatchFilter(b"a/c", b""),
    }
    for name, watch_filter in interests.items():
        index.add(watch_filter, name)
    assert sorted(index.match(b"a/b")) == ["all", "key", "prefix", "rest"]
    assert sorted(index.match(b"a/a")) == ["all", "prefix"]
    for name, watch_filter in interests.items():
        index.remove(watch_filter, name)
    assert not index.match(b"a/b")


def _depth(node: object) -> int:
    return 0 if node is None else 1 + max(_depth(node.left), _depth(node.right))  # type: ignore[attr-defined]  # a node
