"""Random requests: the node keeps running and returns documented errors."""

from pathlib import Path

import pytest

from tests.campaigns import campaign
from tests.server.rpc import fuzz


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(campaign(1, 2)))
def test_random_calls_get_documented_errors_and_the_node_keeps_running(tmp_path: Path, seed: int) -> None:
    assert fuzz.life(tmp_path / "node", seed) > fuzz.CALLS // 10  # some calls must succeed, or the test would check little


def test_the_random_calls_reach_every_method() -> None:
    paths = {target.path for target in fuzz.targets()}
    assert {"/etcdserverpb.KV/Txn", "/v3lockpb.Lock/Lock", "/etcdserverpb.Auth/Authenticate"} <= paths
    assert len(paths) > 45
