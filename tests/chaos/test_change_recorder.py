"""Reading the history that a node reports."""

import asyncio

from raftkv.pb import rpc
from raftkv_chaos.live.access import Access
from raftkv_chaos.live.change_recorder import read_history
from tests.harness.raftkv import RaftkvCluster


async def test_a_node_that_does_not_respond_yet_is_asked_again(tmp_path):
    with RaftkvCluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        last = node.caller.ask(rpc.PutRequest(key=b"k", value=b"v")).header.revision
        node.kill()
        async with asyncio.TaskGroup() as tasks:
            history = tasks.create_task(read_history(Access([node.endpoint]), node.endpoint, last, last, 60.0))
            await asyncio.sleep(0)
            node.start()
    assert [event.kv.value for event in history.result()[last]] == [b"v"]
