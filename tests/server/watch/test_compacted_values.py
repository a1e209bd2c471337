"""A watch gets the same events from memory as from history."""

from raftkv.pb.rpc import CompactionRequest
from raftkv_chaos.rigs.requests import put, run
from tests.server.watch.rig import Rig


def test_a_compacted_previous_value_is_not_sent_although_it_is_in_memory():
    rig = Rig()
    client = rig.client()
    client.watch(b"a", prev_kv=True)
    rig.turn(put(b"a", b"1"), put(b"a", b"2"), put(b"a", b"3"))
    run(rig.store, CompactionRequest(revision=3))
    client.watch(b"a", prev_kv=True, start_revision=3)
    rig.settle([client])
    assert [event.prev_kv.value for response in client.of(1) for event in response.events] == [b"", b"2"]
