"""Blocking locks on the threads of a pool, where a block may begin on one thread and end on another."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from typing import Annotated

import pytest
from fastapi import Depends, FastAPI

from raftkv.client import BlockingClient, BlockingHeld
from raftkv.errors import HeldAlreadyError
from tests.client.targets import at_raftkv

pytestmark = at_raftkv


@pytest.fixture
def blocking(endpoint):
    with BlockingClient(endpoint, timeout=30) as client:
        yield client


async def request(app):
    """Returns the status of GET /."""
    sent = []

    async def send(message):
        sent.append(message)

    await app({"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}, asyncio.Event().wait, send)
    return sent[0]["status"]


async def test_requests_wait_for_the_lock_of_a_fastapi_dependency(blocking, prefix):
    app, holding, overlapping, tokens = FastAPI(), asyncio.Event(), asyncio.Event(), []
    loop = asyncio.get_running_loop()

    def locked():
        lock = blocking.lock(prefix)
        lock.waiting_for = lambda _: loop.call_soon_threadsafe(overlapping.set)
        with lock as held:
            yield held

    @app.get("/")
    async def index(held: Annotated[BlockingHeld, Depends(locked)]):
        holding.set()
        await overlapping.wait()
        tokens.append(held.token)

    async with asyncio.TaskGroup() as tasks:
        requests = [tasks.create_task(request(app))]
        await holding.wait()  # its thread is back in the pool, and gets the next request
        requests += [tasks.create_task(request(app)) for _ in range(3)]
    assert [each.result() for each in requests] == [200] * 4
    assert tokens == sorted(set(tokens))


def test_a_thread_of_a_pool_that_would_wait_for_itself_is_reported(blocking, prefix):
    @contextmanager
    def locked():
        with blocking.lock(prefix, timeout=10):
            yield

    def nested():
        with locked(), locked():
            pass

    with ThreadPoolExecutor(1) as pool, pytest.raises(HeldAlreadyError):
        pool.submit(Context().run, nested).result()


def test_a_task_that_would_block_the_loop_of_the_holding_task_is_reported(blocking, prefix):
    async def acquire():
        return blocking.lock(prefix, timeout=10).acquire()

    async def both():
        with await asyncio.get_running_loop().create_task(acquire()):
            await acquire()

    with ThreadPoolExecutor(1) as pool, pytest.raises(HeldAlreadyError):
        pool.submit(asyncio.run, both()).result()


def test_a_block_that_ends_on_another_thread_releases_its_own_place(blocking, prefix):
    semaphore = blocking.semaphore(prefix, 2)

    def dependency():
        with semaphore as held:
            yield held

    first, second = dependency(), dependency()
    with ThreadPoolExecutor(1) as pool:
        places = [pool.submit(Context().run, next, each).result() for each in (first, second)]
    next(first, None)
    assert [place.ended.is_set() for place in places] == [True, False]
    second.close()
