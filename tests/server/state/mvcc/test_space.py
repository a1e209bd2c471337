"""The sizes of a range by directory."""

from collections import Counter
from collections.abc import Generator

from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb.space import MeasureSpaceRequest
from raftkv.server.state.mvcc import finish
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS
from raftkv.server.state.mvcc.space import PAGE_BYTES, PAGE_SLICES
from raftkv_chaos.rigs.requests import compact, delete, get, new_store, put, run

KEYS = st.lists(st.sampled_from([b"/", b"a", b"\0", b"\xff"]), min_size=1, max_size=4).map(b"".join)


def page(store, key=b"\0", range_end=b"\0", cursor=b""):
    return finish(store.measure_space(MeasureSpaceRequest(key=key, range_end=range_end, cursor=cursor)))


@given(st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=3)), max_size=40), st.integers(0, 40))
def test_entries_add_up_to_the_size_in_use_and_the_live_keys(changes, compacted):
    store = new_store()
    for key, value in changes:
        run(store, delete(key) if value is None else put(key, value))
    if 0 < compacted <= store.revision:
        compact(store, compacted)
    entries = page(store).entries
    assert sum(each.live_bytes + each.old_bytes for each in entries) == store.size_in_use
    live = Counter(each.key[: each.key.find(b"/", 1) + 1] or each.key for each in run(store, get(b"\0", b"\0")).kvs)
    assert {each.name: each.keys for each in entries if each.keys} == live
    assert len({each.name for each in entries}) == len(entries)


def test_a_key_that_spans_pages_and_changes_between_them_is_live_once():
    store, versions = new_store(), (PAGE_SLICES + 4) * SLICE_ROWS
    for _ in range(versions):
        run(store, put(b"hot", b"v"))
    work = store.measure_space(MeasureSpaceRequest(key=b"hot"))
    assert isinstance(work, Generator)
    first = finish(work)
    assert first.cursor
    run(store, put(b"hot", b"v"))
    second = page(store, b"hot", b"", first.cursor)
    assert not second.cursor
    entries = [*first.entries, *second.entries]
    assert (sum(each.keys for each in entries), sum(each.old_versions for each in entries)) == (1, versions)


def test_a_page_of_long_names_is_bounded_in_bytes():
    store = new_store()
    for number in range(100):
        run(store, put(b"%03d" % number + b"x" * 100_000))
    pages = [page(store)]
    while pages[-1].cursor:
        pages.append(page(store, cursor=pages[-1].cursor))
    assert max(each.ByteSize() for each in pages) < 4 * PAGE_BYTES
    assert sum(entry.keys for each in pages for entry in each.entries) == 100


def test_no_cursor_leads_out_of_the_range():
    store = new_store()
    for key in (b"a", b"b/1", b"c"):
        run(store, put(key))
    assert [each.name for each in page(store, b"b/", b"b0", cursor=b"a").entries] == [b"b/1"]
    assert not page(store, b"b/", b"b0", cursor=b"c").entries
