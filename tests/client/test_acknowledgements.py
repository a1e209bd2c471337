"""Both clients acknowledge the responses to their updates, so the cluster need not keep them."""

import re
from urllib.request import urlopen

import pytest

from raftkv.client import BlockingClient
from raftkv.client.transport.method import UPDATE
from raftkv.pb.update import Change, UpdateRequest

ITEM = 500_000


@pytest.mark.slow
@pytest.mark.parametrize("on_event_loop", [False, True])
def test_only_the_last_response_of_a_client_stays(raftkv_node, on_event_loop):
    (node,) = raftkv_node.nodes
    request = UpdateRequest(changes=[Change(kind=Change.COMPARE_SET, key=b"large", expected=b"other")])

    def items_after_an_update():
        response = client.call(UPDATE, request, endpoint=node.endpoint if on_event_loop else None)
        assert len(response.results[0].value) == ITEM
        with urlopen(f"{node.client_url}/metrics", timeout=60) as page:
            (size,) = re.findall(r"\nraftkv_recorded_response_bytes (.+)", page.read().decode())
        return float(size) // ITEM

    with BlockingClient(node.endpoint, timeout=60) as client:
        client.put("large", bytes(ITEM))
        assert [items_after_an_update() for _ in range(3)] == [1, 2, 3]
        raftkv_node.wait_until(lambda: items_after_an_update() == 1, "the earlier responses are dropped")
