"""`cancel()` ends a wait from another thread or a signal handler."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.errors import WaitCancelledError

WAITS = {
    "lock": (lambda client, name: client.lock(name), lambda lock: lock.acquire()),
    "campaign": (lambda client, name: client.election(name).campaign(), lambda campaign: campaign.acquire()),
    "election": (lambda client, name: client.election(name), lambda election: election.run(print)),
    "semaphore": (lambda client, name: client.semaphore(name, 1), lambda semaphore: semaphore.acquire()),
    "queue": (lambda client, name: client.queue(name), lambda queue: queue.get()),
    "double barrier": (lambda client, name: client.double_barrier(name, 2), lambda barrier: barrier.__enter__()),
}


@pytest.mark.parametrize("kind", WAITS)
def test_cancel_ends_one_wait_and_leaves_no_key(cluster, client, name, kind):
    make, wait = WAITS[kind]
    recipe = make(client, name)
    with ThreadPoolExecutor() as pool, client.lock(name) as held, client.semaphore(name, 1):
        waiting = pool.submit(wait, recipe)
        cluster.wait_until(lambda: client.range(name, prefix=True).count == 3)
        recipe.cancel()
        assert isinstance(waiting.exception(60), WaitCancelledError)
        cluster.wait_until(lambda: client.range(name, prefix=True).count == 2)
        assert held.verify()
    with pytest.raises(WaitCancelledError):
        wait(recipe)


def test_signal_handler_cancels_the_wait_that_it_interrupts(cluster, client, name):
    lock, waiter = client.lock(name), threading.get_ident()
    lock.waiting_for = lambda _: signal.pthread_kill(waiter, signal.SIGUSR2)
    before = signal.signal(signal.SIGUSR2, lambda *_: lock.cancel())
    try:
        with cluster.client() as other, other.lock(name), pytest.raises(WaitCancelledError):
            lock.acquire()
    finally:
        signal.signal(signal.SIGUSR2, before)


def test_cancel_leaves_a_holder_alone_and_a_timeout_stays_a_timeout(client, name):
    lock = client.lock(name)
    with lock as held:
        lock.cancel()
        with pytest.raises(TimeoutError):
            client.election(name).campaign(timeout=0.05).acquire()
        assert held.verify()
