"""The contract of a hold with real threads."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from queue import Queue
from textwrap import dedent

import pytest

from raftkv.client import Client, HealthCheck, Watchdog
from raftkv.errors import LostError
from raftkv.recipes.key_names import HAND_OVER
from tests.client.programs import run


@pytest.mark.parametrize("form", ["function", "elector"])
async def test_a_hand_over_waits_for_the_thread_of_a_cancelled_leader(cluster, client, name, form):
    cancelled = threading.Event()
    kept_key = Queue()
    seen_by_next_term = asyncio.Queue()

    def job(leadership):
        with leadership.working():
            client.put(leadership.key + HAND_OVER, "")
            cancelled.wait(60)
            time.sleep(0.3)
            kept_key.put(client.verify(leadership.token))

    async def lead(leadership):
        if cancelled.is_set():
            seen_by_next_term.put_nowait(list(kept_key.queue))
            return
        try:
            await asyncio.to_thread(job, leadership)
        finally:
            cancelled.set()

    async with Client(cluster.endpoints, timeout=30) as own:
        elector = own.elector(name, on_started_leading=lead)
        await (elector.start() if form == "elector" else own.elect(name, lead))
        assert await seen_by_next_term.get() == [True]
        await elector.stop()


def test_a_watchdog_resigns_for_a_thread_that_hangs(client, name, caplog):
    def resign_and_succeed(leadership):
        leadership.resign()
        client.election(name).campaign(timeout=30).acquire().release()

    with ThreadPoolExecutor(1) as watchdog:
        client.elect(name, lambda held: watchdog.submit(resign_and_succeed, held).result(), stop_timeout=0.2)
    assert [each.levelname for each in caplog.records if "has not stopped" in each.message] == ["ERROR"]


@pytest.mark.parametrize("end", ["request", "stop"])
def test_reading_is_leader_changes_nothing_where_the_work_is_declared(cluster, client, name, end, caplog):
    elector = client.elector(name, ttl=600, healthy=lambda: True)
    with elector.working() as leadership:
        assert leadership is None
    with elector, ThreadPoolExecutor(1) as handler:
        cluster.wait_until(lambda: handler.submit(lambda: elector.is_leader).result())
        token = client.election(name).leader().token
        if end == "request":
            client.put(token.key + HAND_OVER, "")
        else:
            elector.stop()
        cluster.wait_until(lambda: not client.verify(token))
    assert "read of is_leader" not in caplog.text


@pytest.mark.parametrize("declares", [False, True])
def test_periodic_jobs_that_feed_a_watchdog_lead_again_after_a_gap(cluster, client, name, declares):
    watchdog = Watchdog(0.3)
    check = HealthCheck(watchdog, interval=0.1, failures=1, stop_timeout=0)

    def job():
        with elector.working() if declares else nullcontext(elector.leadership) as leadership:
            if leadership:
                watchdog.feed()
        return leadership

    with client.elector(name, healthy=check) as elector, ThreadPoolExecutor(1) as pool:
        while not (first := pool.submit(job).result()):
            time.sleep(0.01)
        assert first.ended.wait(30)
        cluster.wait_until(lambda: pool.submit(job).result())


@pytest.mark.parametrize(("signal", "runs"), [("hand_over_requested", 1), ("ended", 2)])
def test_the_result_of_a_job_that_outlasts_a_hand_over_stands_unless_it_saw_the_end(cluster, client, name, signal, runs):
    terms = []

    @client.leader_only(name)
    def job(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            client.put(leadership.key + HAND_OVER, "")
            assert getattr(leadership, signal).wait(30)
            client.delete(leadership.key + HAND_OVER)
            cluster.wait_until(lambda: not leadership._inner._request_pending)
        return len(terms)

    assert job() == runs


def test_stop_waits_for_the_work_of_other_threads_but_not_for_its_caller(cluster, client, name):
    with client.elector(name) as elector, ThreadPoolExecutor(1) as other:
        cluster.wait_until(lambda: elector.is_leader)
        with elector.working() as leadership:
            assert isinstance(other.submit(elector.stop, 0.2).exception(), TimeoutError)
            assert client.verify(leadership.token)
            elector.stop(30)
            assert client.verify(leadership.token)
        elector.stop(30)
        assert not client.verify(leadership.token)


@pytest.mark.parametrize("call", ["elector.stop()", "leadership.resign()", "client.close()"])
def test_a_signal_handler_that_ends_the_term_leaves_the_key_to_the_interrupted_job(cluster, name, call):
    output = run(f"""
        import signal, time
        from raftkv.client import BlockingClient

        client, rival = BlockingClient({cluster.endpoints}), BlockingClient({cluster.endpoints}, timeout=30)
        elector = client.elector("{name}", ttl=600)
        signal.signal(signal.SIGTERM, lambda *_: {call})
        elector.start()
        while not elector.status.is_leader:
            time.sleep(0.01)
        with elector.working() as leadership:
            signal.raise_signal(signal.SIGTERM)
            time.sleep(0.3)
            print(leadership.ended.is_set(), rival.verify(leadership.token))
        rival.election("{name}").campaign(timeout=30).acquire()
    """)
    assert output == "True True\n"


JOBS = """
import logging, signal, sys, threading, time
from contextlib import suppress
from raftkv.client import BlockingClient
from raftkv.errors import LostError

logging.disable(logging.WARNING)  # that the key stays for a reader

def in_block(job):
    with client.lock(name, ttl=600) as held:
        job(held)

def in_function(job):
    client.leader_only(name, ttl=600)(job)()

def in_reader(job):
    elector.start()
    while not (held := elector.leadership):
        time.sleep(0.01)
    job(held)
    assert not elector.is_leader
"""
ENDS = [
    ("in_block", "held.release()"),
    ("in_block", "client.close()"),
    ("in_function", "held.resign()"),
    ("in_reader", "held.resign()"),
    ("in_reader", "elector.stop(), elector.is_leader"),
    ("in_reader", "elector.stop(), client.close()"),
]


def job_program(cluster, name, job):
    return (
        JOBS
        + dedent(f"""
        name = "{name}"
        client, rival = BlockingClient({cluster.endpoints}, timeout=600), BlockingClient({cluster.endpoints}, timeout=30)
        elector = client.elector(name, ttl=600)
        successor = rival.lock(name, timeout=30)
    """)
        + dedent(job)
    )


@pytest.mark.parametrize(("form", "call"), ENDS)
def test_a_signal_handler_is_not_the_work_that_it_interrupts(cluster, name, form, call):
    job = f"""
        def job(held):
            def handle(number, frame):
                del number, frame
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                {call}

            signal.signal(signal.SIGTERM, handle)
            signal.raise_signal(signal.SIGTERM)
            time.sleep(0.3)
            print(held.ended.is_set(), rival.verify(held.token), flush=True)

        with suppress(LostError):
            {form}(job)
        successor.acquire()
    """
    assert run(job_program(cluster, name, job)) == "True True\n"


@pytest.mark.parametrize(("form", "call"), ENDS)
def test_work_that_handles_a_signal_and_an_error_still_releases_itself(cluster, name, form, call):
    job = f"""
        def job(held):
            signals = []
            signal.signal(signal.SIGTERM, lambda _, frame: signals.append(frame))
            signal.raise_signal(signal.SIGTERM)
            try:
                raise InterruptedError
            except InterruptedError:
                {call}
            print(successor.acquire().token > held.token, flush=True)

        with suppress(LostError):
            {form}(job)
    """
    assert run(job_program(cluster, name, job)) == "True\n"


@pytest.mark.parametrize("work", ["if elector.is_leader", "with elector.working()"])
def test_stop_in_a_signal_handler_waits_for_the_callbacks(cluster, name, work):
    job = f"""
        started = threading.Event()

        def lead(leadership):
            started.set()
            leadership.ended.wait()
            time.sleep(0.3)
            print("saved")

        elector = client.elector(name, on_started_leading=lead, on_stopped_leading=lambda: print("stopped"))
        signal.signal(signal.SIGTERM, lambda *_: (elector.stop(), sys.exit(0)))
        elector.start()
        started.wait()
        {work}:
            signal.raise_signal(signal.SIGTERM)
    """
    assert run(job_program(cluster, name, job)) == "saved\nstopped\n"


@pytest.mark.parametrize("caller", ["task", "thread"])
async def test_work_that_stops_its_elector_through_a_helper_continues(cluster, client, name, caller):
    loop = asyncio.get_running_loop()
    elected = asyncio.Event()

    def job():
        with elector.working() as leadership:
            asyncio.run_coroutine_threadsafe(elector.stop(), loop).result(10)
            return client.verify(leadership.token)

    async def job_of_task():
        with elector.working() as leadership:
            await asyncio.gather(elector.stop())
            return await leadership.verify()

    async with Client(cluster.endpoints, timeout=30) as own:
        async with own.elector(name, on_started_leading=lambda _: elected.set()) as elector:
            await elected.wait()
            assert await (asyncio.to_thread(job) if caller == "thread" else job_of_task())
        assert await own.election(name).leader() is None


async def test_a_loss_ends_only_the_block_of_a_task_that_works_for_a_blocking_elector(cluster, client, name):
    with client.elector(name) as elector:
        cluster.wait_until(lambda: elector.is_leader)
        with elector.working() as leadership:
            client.delete(leadership.key)
            await asyncio.Event().wait()
        assert asyncio.current_task().cancelling() == 0


async def test_a_thread_releases_the_hold_of_an_event_loop(cluster, name):
    async with Client(cluster.endpoints, timeout=30) as client:
        held = await client.lock(name).acquire()
        await asyncio.to_thread(asyncio.run, held.release())
        assert not await client.verify(held.token)


def test_a_program_ends_while_a_daemon_thread_works(cluster, name):
    run(f"""
        import math, threading, time
        from raftkv.client import BlockingClient

        def work():
            while True:
                with elector.working() as leadership:
                    if leadership:
                        began.set()
                        time.sleep(1000)
                time.sleep(0.01)

        began = threading.Event()
        elector = BlockingClient({cluster.endpoints}).elector("{name}", stop_timeout=math.inf)
        elector.start()
        threading.Thread(target=work, daemon=True).start()
        began.wait()
    """)


async def serve(source):
    with source.working():
        await asyncio.Event().wait()


async def test_stop_waits_for_other_threads_but_not_for_a_task_of_the_loop_that_it_blocks(cluster, client, name):
    began = Queue()
    finished = threading.Event()

    def job():
        with elector.working() as leadership:
            began.put(leadership.token)
            leadership.ended.wait(30)
            time.sleep(0.2)
            finished.set()

    elector = client.elector(name)
    elector.start()
    cluster.wait_until(lambda: elector.is_leader)
    serving = asyncio.get_running_loop().create_task(serve(elector))
    await asyncio.sleep(0)  # it enters its block: on Python 3.14, `to_thread` may return without a turn of the loop
    with ThreadPoolExecutor(1) as pool:
        pool.submit(job)
        token = await asyncio.to_thread(began.get, timeout=30)
        elector.stop(20)
        assert finished.is_set()
    assert client.verify(token)
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
    cluster.wait_until(lambda: not client.verify(token))


async def test_the_end_of_a_block_and_of_its_client_keep_the_key_for_a_task_of_the_blocked_loop(cluster, client, name):
    with cluster.client(timeout=30) as own, own.lock(name, ttl=30) as held:
        serving = asyncio.get_running_loop().create_task(serve(held))
        await asyncio.sleep(0)
    assert client.verify(held.token)
    with pytest.raises(LostError):
        await serving
    cluster.wait_until(lambda: not client.verify(held.token))


@pytest.mark.parametrize("block", ["main", "working"])
@pytest.mark.parametrize("cause", ["request", "release"])
def test_declared_work_that_outlasts_stop_timeout_ends_as_a_main_block_does(cluster, client, name, block, cause):
    held = client.lock(name, stop_timeout=0.1).acquire()
    outcome = pytest.raises(LostError, match="hand-over") if cause == "request" else nullcontext()
    with ThreadPoolExecutor(1) as other, outcome, held if block == "main" else held.working():
        if cause == "request":
            client.put(held.key + HAND_OVER, "")
        else:
            other.submit(held.release)
        cluster.wait_until(lambda: not client.verify(held.token))


def test_the_key_does_not_stay_for_a_task_whose_loop_is_closed(cluster, client, name):
    loop = asyncio.new_event_loop()
    with client.lock(name) as held:
        serving = loop.create_task(serve(held))
        loop.run_until_complete(asyncio.sleep(0))
    assert client.verify(held.token)
    loop.close()
    cluster.wait_until(lambda: not client.verify(held.token))
    serving.get_coro().close()
    serving._log_destroy_pending = False  # it would appear in the log of a later test
