"""A scan of history remembers previous versions, and returns the same ones as a lookup for each event."""

from random import Random

import pytest

from raftkv.pb import rpc
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay


@pytest.mark.parametrize("seed", range(20))
def test_previous_versions_are_right_whichever_events_are_selected(seed):
    rng, store = Random(seed), MvccStore(Overlay(MemoryEngine()))
    for _ in range(100):
        key = b"%d" % rng.randrange(8)
        if rng.random() < 0.2:
            finish(store.delete_range(rpc.DeleteRangeRequest(key=key)))
        else:
            store.put_plain(key, rng.randbytes(4))
    wanted = rng.choices((True, False, None), (10, 3, 1), k=store.revision + 1)

    def events(first, last):
        return [event for some in store.changes(first, last, selector=lambda _, revision: wanted[revision]) for event in some]

    assert events(20, store.revision) == [event for each in range(20, store.revision + 1) for event in events(each, each)]
