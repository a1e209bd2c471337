"""Clients of this version and of the last release share a queue."""

from raftkv.client import BlockingClient
from raftkv.testing import Cluster
from tests.surface.releases import python

OLD = """
import sys
from raftkv.client import BlockingClient

with BlockingClient(sys.argv[1]) as client:
    queue = client.queue("q", max_attempts=1)
    print(queue.get().decode())
    queue.claim().failed()
    for value in ("old 1", "old 2"):
        queue.put(value)
"""


def test_each_version_serves_the_items_of_the_other_and_no_stale_id_drops_a_task(last_release):
    with Cluster() as cluster, BlockingClient(cluster.endpoints) as client:
        queue = client.queue("q")
        queue.put_all(["done", "dead", "stays"], ids=["1", "2", "3"])
        assert python(last_release, "-c", OLD, ",".join(cluster.endpoints)) == "done\n"
        queue.put("again", id="1")
        (letter,) = queue.dead_letters()
        assert (letter.id, queue.failure(letter)) == ("2", None)
        queue.requeue()
        assert [queue.get(timeout=0) for _ in range(5)] == [b"dead", b"stays", b"old 1", b"old 2", b"again"]
        assert client.range("q/", prefix=True).count == 0
