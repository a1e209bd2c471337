"""A `release()` of a caller without a hold exposes no work of the callers with which it shares the object."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import HealthCheck
from raftkv.errors import ArgumentError, NotHolderError


@pytest.mark.parametrize("before_next_hold", [True, False])
def test_a_late_release_after_a_stray_one_leaves_the_next_hold(client, name, before_next_hold):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as loser, ThreadPoolExecutor(1) as stranger:
        lost = loser.submit(lock.acquire).result()
        client.delete(lost.key)
        assert lost.lost.wait(30)
        assert not lock.locked()
        if before_next_hold:
            assert not stranger.submit(lock.release).result()
        held = lock.acquire()
        if not before_next_hold:
            assert isinstance(stranger.submit(lock.release).exception(), NotHolderError)
        assert isinstance(loser.submit(lock.release).exception(), NotHolderError)
    assert held.verify()


def test_a_release_after_a_failed_campaign_leaves_the_key_of_an_unhealthy_leader(client, name):
    is_sick = threading.Event()
    check = HealthCheck(lambda: not is_sick.is_set(), interval=0.2, failures=1)
    campaign = client.election(name, ttl=60).campaign(healthy=check)
    held = campaign.acquire()
    is_sick.set()
    assert held.ended.wait(30)
    with ThreadPoolExecutor(1) as rival:
        assert isinstance(rival.submit(campaign.acquire, timeout=0.1).exception(), TimeoutError)
        assert isinstance(rival.submit(campaign.release).exception(), NotHolderError)
    assert client.verify(held.token)


@pytest.mark.parametrize("before", ["nothing", "its own release", "a passed deadline"])
def test_a_thread_without_a_hold_never_ends_that_of_another(client, name, before):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as stranger:
        if before == "its own release":
            assert stranger.submit(lambda: lock.acquire() and lock.release()).result()
        held = lock.acquire()
        if before == "a passed deadline":
            assert isinstance(stranger.submit(lock.acquire, timeout=-1).exception(), ArgumentError)
        assert isinstance(stranger.submit(lock.release).exception(), NotHolderError)
    assert held.verify()
    assert lock.release()


async def test_a_hold_from_to_thread_is_released_as_the_error_says(client, name):
    lock = client.lock(name)
    held = await asyncio.to_thread(lock.acquire)
    with pytest.raises(NotHolderError, match=r"held\.release\(\)"):
        await asyncio.to_thread(lock.release)
    assert held.verify()
    await asyncio.to_thread(held.release)
    assert not lock.locked()
