"""The gauges of queues, from an index of live keys."""

from types import SimpleNamespace

from prometheus_client import generate_latest

from raftkv.server.metrics.node import _WithoutNames
from raftkv.server.metrics.queues import MAX_QUEUES_SHOWN, QueueDepths, search
from raftkv.server.reply import Reply
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.sliced_work import finish


def items(folder, count):
    return [b"%s/80000000%016x-694d" % (folder, number) for number in range(count)]


def index_of(*keys):
    index = LiveKeyIndex()
    index.extend(sorted(keys), [0] * len(keys))
    return index


def test_search_counts_each_queue_once_and_ignores_other_keys():
    others = [b"a/items/plain", b"shop/items/1", *(b"b/%d" % number for number in range(1200))]
    index = index_of(*items(b"a/items", 1700), *items(b"a/dead", 600), *items(b"c/dead", 2), *items(b"\xff/items", 1), *others)
    assert finish(search(lambda: index)) == (3, {"a": (1700, 600), "c": (0, 2), "\\xff": (1, 0)})


def test_search_does_not_visit_all_items():
    index = index_of(*items(b"a/items", 20_000))
    assert len(list(search(lambda: index))) == 1


def test_only_the_deepest_queues_have_series():
    index = index_of(*(key for number in range(300) for key in items(b"%d/items" % number, 1 + number // 200)))
    found = finish(search(lambda: index))
    assert (found.queues, len(found.deepest), set(found.deepest.values())) == (300, MAX_QUEUES_SHOWN, {(2, 0)})


async def test_a_drained_queue_has_the_depth_zero_and_names_need_a_login():
    def read_local(work):
        reply = Reply()
        reply.set_result(finish(work()))
        return reply

    def after_search(collector):
        store.revision += 1
        depths.start()
        depths.stop()
        return generate_latest(collector).decode()

    index = index_of(*items(b"mail/items", 2))
    store = SimpleNamespace(revision=1, key_count=2, read_view=lambda: SimpleNamespace(index=index))
    depths = QueueDepths(SimpleNamespace(store=store, read_local=read_local))
    registry = SimpleNamespace(collect=depths.samples)
    assert 'raftkv_queue_depth{queue="mail"} 2.0' in after_search(registry)
    hidden = after_search(_WithoutNames(registry))
    assert "raftkv_queues 1.0" in hidden
    assert "mail" not in hidden
    index.clear(b"", None)
    assert 'raftkv_queue_depth{queue="mail"} 0.0' in after_search(registry)
