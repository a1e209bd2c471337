"""A member that loses its data while its clients go on."""

import shutil

import pytest

from raftkv.embed import Member
from raftkv.pb.rendezvous import JobSettings
from raftkv.testing.ports import Ports

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_node_joins_a_cluster_that_was_created_again_with_the_same_id(tmp_path):
    with (
        Ports() as ports,
        Member(f"127.0.0.1:{ports.take_row(2)}", data_dir=tmp_path) as member,
        member.blocking_client(timeout=60) as client,
    ):
        for _ in range(20):
            client.put("key", "value")
        with client.rendezvous("job").participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
            first = node.next_round()
            member.stop(0)
            shutil.rmtree(tmp_path / "data")
            member.start()
            member.wait_ready()
            assert node.next_round(timeout=20).token < first.token
