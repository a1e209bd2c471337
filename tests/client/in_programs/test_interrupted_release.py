"""A time limit or a signal interrupts a thread that releases something."""

import gc
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count

import pytest

from raftkv._runtime.clock import unix_time
from raftkv.client import threads
from raftkv.client.loop_thread import loop_thread
from raftkv.errors import HeldAlreadyError
from tests.client.interruption import Interruption, TimeLimit
from tests.client.programs import run

pytestmark = pytest.mark.slow


@contextmanager
def interrupted():
    """Interrupts the block's first wait. The client's thread stands still meanwhile, so the block must not wait again."""
    resume = threading.Event()
    caller = threading.get_ident()
    usual_wait = threads.Event.wait
    waits = []

    def wait(event, timeout=None):
        if threading.get_ident() != caller:
            return usual_wait(event, timeout)
        waits.append(event)
        raise TimeLimit

    paused = threading.Event()
    loop_thread()._loop.call_soon_threadsafe(lambda: (paused.set(), resume.wait()))
    paused.wait()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(threads.Event, "wait", wait)
            with pytest.raises(TimeLimit):
                yield
    finally:
        resume.set()
    assert len(waits) == 1


def filled_queue(client, name):
    queue = client.queue(name, max_attempts=1)
    queue.put("item")
    return queue


def acquired(lock):
    lock.acquire()
    return lock


@contextmanager
def leased_key(client, name):
    with client.lease(600) as lease:
        yield client.put(f"{name}/key", "", lease=lease.id)


BLOCKS = {
    "lock": lambda client, name: client.lock(name),
    "held": lambda client, name: client.lock(name).acquire(),
    "semaphore": lambda client, name: client.semaphore(name, 2),
    "read": lambda client, name: client.read_write_lock(name).read(),
    "write": lambda client, name: client.read_write_lock(name).write(),
    "campaign": lambda client, name: client.election(name).campaign(),
    "elector": lambda client, name: client.elector(name),
    "seat": lambda client, name: client.party(name).join(),
    "registration": lambda client, name: client.party(name).register(),
    "double barrier": lambda client, name: client.double_barrier(name, 1),
    "take": lambda client, name: filled_queue(client, name).take(),
    "lease": leased_key,
}
RELEASES = {
    "lock": lambda client, name: acquired(client.lock(name)).release,
    "held": lambda client, name: client.lock(name).acquire().release,
    "resign": lambda client, name: client.election(name).campaign().acquire().resign,
    "done": lambda client, name: filled_queue(client, name).claim().done,
    "failed": lambda client, name: filled_queue(client, name).claim().failed,
}


def is_held(client, name):
    return any(each.lease for each in client.range(f"{name}/", prefix=True).kvs)


@pytest.mark.parametrize("error", [None, ValueError()], ids=["returns", "raises"])
@pytest.mark.parametrize("recipe", BLOCKS)
def test_the_interrupted_end_of_a_block_releases(cluster, client, name, recipe, error):
    block = BLOCKS[recipe](client, name)
    block.__enter__()
    cluster.wait_until(lambda: is_held(client, name))
    with interrupted():
        block.__exit__(error and type(error), error, None)
    cluster.wait_until(lambda: not is_held(client, name))
    assert client.queue(name).size() == 0


@pytest.mark.parametrize("method", RELEASES)
def test_an_interrupted_release_continues(cluster, client, name, method):
    release = RELEASES[method](client, name)
    with interrupted():
        release()
    cluster.wait_until(lambda: not is_held(client, name))


def test_the_release_does_not_end_the_next_hold_of_its_thread(client, name):
    lock = acquired(client.lock(name))
    with interrupted():
        lock.release()
    with lock as held:
        assert held.verify()


def test_a_block_that_outlives_its_interrupted_done_loses_nothing(cluster, client, name):
    queue = filled_queue(client, name)
    with queue.take() as job, interrupted():
        job.done()
    cluster.wait_until(lambda: queue.size() == 0)


def test_other_interrupted_calls_are_cancelled(client, name):
    lock = client.lock(f"{name}-lock")
    queue = filled_queue(client, name)
    for call in (lock.acquire, queue.get):
        with interrupted():
            call()
    with lock:
        assert queue.get(timeout=30) == b"item"


def test_a_timeout_of_gevent_that_is_due_at_the_end_of_a_block_leaves_no_lock(cluster, name):
    run(f"""
        import gevent.monkey
        from time import sleep as compute
        gevent.monkey.patch_all()
        from raftkv.client import BlockingClient

        with BlockingClient({cluster.endpoints}, timeout=30) as client:
            for _ in range(20):
                timeout = gevent.Timeout(0.001)
                try:
                    with client.lock({name!r}, timeout=30):
                        timeout.start()
                        compute(0.003)
                except gevent.Timeout:
                    pass
                timeout.close()
    """)


class BlockInterruption(Interruption):
    """Interrupts the start or end of a `with` block, in a line at which a signal handler could."""

    def __init__(self, number):
        super().__init__(number, lambda point: point.calls)

    def run(self, block, body=lambda _: None):
        gc.disable()  # a destructor would swallow the exception
        try:
            with self, block as held:
                self.pause()
                body(held)
                self.resume()
        except TimeLimit:
            return
        finally:
            gc.enable()
        assert self.point is None


@pytest.fixture
def interruptions():
    """One for each line in turn."""

    def each():
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            for lines in count():
                interruption = BlockInterruption(lines)
                yield interruption
                if interruption.point is None:
                    break
        assert lines > 10

    with closing(each()) as all_lines:
        yield all_lines


def wait_until(condition, interruption):
    """Without a pause, because each check is a call."""
    deadline = unix_time() + 20
    while not condition():
        assert unix_time() < deadline, interruption.point


@pytest.mark.exhaustive
@pytest.mark.parametrize("recipe", ["seat", "registration", "double barrier", "take"])
def test_a_signal_at_any_line_leaves_no_hold(client, name, recipe, interruptions):
    for number, interruption in enumerate(interruptions):
        own = f"{name}/{number}"
        held = partial(is_held, client, own)
        interruption.run(BLOCKS[recipe](client, own), lambda _, held=held, at=interruption: wait_until(held, at))
        wait_until(lambda: not is_held(client, name), interruption)


@pytest.mark.exhaustive
def test_a_signal_at_any_line_leaves_no_renewed_lease(client, interruptions):
    for interruption in interruptions:
        lease = client.lease(600)
        interruption.run(lease)
        wait_until(lambda lease=lease: client.put("tick", "") and not lease.alive, interruption)


@pytest.mark.exhaustive
def test_a_signal_at_any_line_spares_the_other_blocks_of_a_shared_object(client, name, interruptions):
    semaphore = client.semaphore(name, 3)
    with ThreadPoolExecutor(1) as helper, ExitStack() as stack, semaphore as outer:
        other = helper.submit(stack.enter_context, semaphore).result()
        keys = client.range(f"{name}/", prefix=True).count
        for interruption in interruptions:
            interruption.run(semaphore)
            wait_until(lambda: client.range(f"{name}/", prefix=True).count == keys, interruption)
            outer.check()
            other.check()
    assert not is_held(client, name)


def test_a_signal_at_the_start_of_an_inner_block_spares_the_outer_block_of_its_hold(client, name, interruptions):
    entered = []
    with client.lock(name) as held:
        for interruption in interruptions:
            interruption.run(held, entered.append)
            if entered:
                break
            held.check()
    assert not is_held(client, name)


@pytest.mark.parametrize("recipe", ["lock", "elector", "registration"])
def test_a_rejected_inner_block_spares_the_outer_one(cluster, client, name, recipe):
    block = BLOCKS[recipe](client, name)
    with block:
        with pytest.raises((RuntimeError, HeldAlreadyError)), block:
            pass
        cluster.wait_until(lambda: is_held(client, name))
