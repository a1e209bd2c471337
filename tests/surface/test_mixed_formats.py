"""Members of the last release have format 1. Large values set format 2, but only after the upgrade."""

import os

from raftkv.client import BlockingClient
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.releases import process_of, wait_for_job_rules

OPTIONS = {"snapshot-count": "10", "snapshot-catchup-entries": "1"}


def test_an_upgrade_can_be_abandoned_until_it_is_finished_and_snapshots_pass_both_ways(last_release, tmp_path):
    cluster = RaftkvCluster(tmp_path, size=3, options=OPTIONS)
    first, second, third = cluster.nodes
    new = {node.name: node.process for node in cluster.nodes}
    old = {node.name: process_of(last_release, cluster, node) for node in cluster.nodes}
    values = {}

    def write(count):
        with BlockingClient(cluster.endpoints, timeout=60) as client:
            for number in range(count):
                client.put(key := b"/large/%d" % (number % 7), value := os.urandom(70_000))
                values[key] = value

    def restart(node, version):
        """It misses so many entries that it needs a snapshot."""
        node.kill()
        write(25)
        snapshots = node.log.read_text().count("snapshot installed")
        node.process = version[node.name]
        node.start()
        cluster.wait_until(
            lambda: node.log.read_text().count("snapshot installed") > snapshots, "it has a snapshot", watched=node
        )
        compare()

    def compare():
        write(3)
        hashes = set()
        for member in cluster.nodes:
            with BlockingClient(member.endpoint, timeout=60) as client:
                found = client.range("/large/", prefix=True)
                assert {kv.key: kv.value for kv in found.kvs} == values
                hashes.add(client.hash_kv(revision=max(kv.mod_revision for kv in found.kvs)).hash)
        assert len(hashes) == 1

    def have_format_2():
        write(1)
        return [node for node in cluster.nodes if "now has format 2" in node.log.read_text()]

    for node in cluster.nodes:
        node.process = old[node.name]
    with cluster:
        wait_for_job_rules(cluster)
        restart(first, new)  # from the last release
        restart(second, new)
        restart(third, old)  # from this version
        restart(first, old)
        restart(first, new)
        assert have_format_2() == []
        restart(third, new)
        cluster.wait_until(lambda: have_format_2() == [first, second, third], "all store large values once")
        restart(second, new)

        first.kill()
        first.process = old[first.name]
        first.process.start()
        assert first.process.wait_for_end(60) == 1
        assert "has format b'2 of raftkv 0.10'" in first.log.read_text()
        first.process = new[first.name]
        first.start()
        compare()
