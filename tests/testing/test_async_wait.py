"""Waiting for a condition in an async test."""

import asyncio

import pytest

from raftkv.testing import Cluster, NotReadyError, servers


@pytest.fixture
def cluster():
    """Waiting needs no running nodes."""
    cluster = Cluster()
    yield cluster
    cluster.stop()


async def test_tasks_run_during_the_wait(cluster):
    done = asyncio.Event()
    asyncio.get_running_loop().call_soon(done.set)
    await cluster.wait_until_async(done.is_set, timeout_s=30)
    assert done.is_set()


@pytest.mark.parametrize(
    "reached",
    [lambda: False, lambda: asyncio.sleep(0, result=False), lambda: asyncio.Event().wait()],
    ids=["plain", "async", "hangs"],
)
async def test_condition_that_is_false_or_never_returns_times_out(cluster, reached):
    with pytest.raises(NotReadyError, match="s: a miracle"):
        await cluster.wait_until_async(reached, "a miracle", timeout_s=0.03)


async def test_blocking_wait_names_the_awaitable_one_early_and_in_its_error(cluster, caplog, monkeypatch):
    monkeypatch.setattr(servers, "HINT_AFTER_S", -1.0)
    with pytest.raises(NotReadyError, match="wait_until_async"):
        cluster.wait_until(lambda: False, timeout_s=0.3)
    assert caplog.text.count("wait_until_async") == 1
