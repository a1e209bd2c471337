"""The key of a quorum is an ordinary key, which any client can overwrite."""

from raftkv.client import BlockingClient
from raftkv.server.state.lighthouse import quorum_key
from raftkv_cli.main import run
from tests.harness.raftkv import RaftkvCluster


def test_a_value_that_is_no_quorum_is_named_in_one_line(tmp_path, capsys):
    with RaftkvCluster(tmp_path) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        for value in (b"[" * 100_000, b"\xff", b"{}", b"[]"):
            client.put(quorum_key("mnist"), value)
            assert run(["--endpoints", cluster.endpoints[0], "--command-timeout=30s", "lighthouse", "show"]) == 1
            (line,) = capsys.readouterr().err.splitlines()
            assert line.endswith("/mnist/quorum is not a quorum: a client has overwritten it")
