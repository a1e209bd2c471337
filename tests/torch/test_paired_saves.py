"""A fault on another node cuts no save that torch's own backend would complete. pairs.py draws and runs the scenarios."""

import pytest

from tests.campaigns import seeds
from tests.torch import pairs

GATE = (19, 20, 31, 45, 117)
"""A file, a handler, a thread, shards from other ranks, and pauses."""


@pytest.fixture(scope="module", autouse=True)
def _forked(tmp_path_factory):
    with pairs.forked_agents_and_workers(tmp_path_factory.mktemp("tmp")):
        yield


@pytest.mark.timeout(600)
def test_five_kinds_of_saves_are_as_safe_as_under_torch(tmp_path_factory, endpoints, subtests):
    pairs.check_seeds(GATE, "gloo", tmp_path_factory, endpoints, subtests)


@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
def test_drawn_saves_are_as_safe_as_under_torch(tmp_path_factory, endpoints, subtests):
    pairs.check_seeds(seeds(range(100)), "gloo", tmp_path_factory, endpoints, subtests)


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", ["PAUSE_BETWEEN_FILES", "LONG_FINAL_SAVE", "PWRITE", "PWRITE_IN_THREAD", "PAUSE_IN_THREAD"])
def test_save_completes_as_under_torch_when_another_node_fails(tmp_path, endpoints, name):
    pair = pairs.run_pair(getattr(pairs, name), tmp_path, endpoints)
    assert pair.torch.saved
    assert not pair.violations(), pair


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_handler_has_the_configured_shutdown_timeout_before_a_restart(tmp_path, endpoints):
    pair = pairs.run_pair(pairs.LONG_HANDLER, tmp_path, endpoints)
    assert pair.raftkv.saved
    assert not pair.violations(), pair
