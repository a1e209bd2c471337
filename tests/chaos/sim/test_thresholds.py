"""The simulator finds and lowers the server's thresholds, also in the compiled build."""

from raftkv.server.state.mvcc import sliced_work, store
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv_chaos.sim.thresholds import LIMITS, draw_thresholds, find_thresholds, lowered


def test_a_threshold_is_lowered_where_it_was_imported_and_restored_afterwards():
    usual = sliced_work.SLICE_ROWS
    with lowered({"state.mvcc.sliced_work.SLICE_ROWS": 2, "state.mvcc.index.CHUNK": 1}):
        assert sliced_work.SLICE_ROWS == store.SLICE_ROWS == 2
        index = LiveKeyIndex()
        index.extend([b"a", b"b"], [0, 0])
        assert index._chunks == [[b"a"], [b"b"]]
    assert usual == sliced_work.SLICE_ROWS == store.SLICE_ROWS


def test_every_threshold_is_one_for_some_seed_and_some_seeds_lower_none():
    drawn = [draw_thresholds(seed) for seed in range(200)]
    assert {name for each in drawn for name, value in each.items() if value == 1} == find_thresholds().keys()
    assert {} in drawn


def test_all_limits_exist():
    with lowered({f"{module}.{name}": 1 for module, names in LIMITS.items() for name in names}):
        pass
