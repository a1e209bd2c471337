"""Clients of this version and of the last release share a semaphore."""

import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import NotAcquiredError
from raftkv.testing import Cluster
from tests.surface.releases import environment_of, python

TRY = """
import sys
from raftkv.client import BlockingClient
from raftkv.errors import NotAcquiredError

with BlockingClient(sys.argv[1]) as client:
    try:
        for taken in range(9):
            client.semaphore("tried", 4).acquire(blocking=False)
    except NotAcquiredError:
        print(taken)
"""
WORK = """
import sys, time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from raftkv.client import BlockingClient
from raftkv.errors import NotAcquiredError

def work(blocking):
    while client.get("stop") is None:
        with suppress(NotAcquiredError), client.semaphore("shared", 4, blocking=blocking):
            client.put("seen/old", "")
            time.sleep(0.005)

with BlockingClient(sys.argv[1], timeout=60) as client, ThreadPoolExecutor() as pool:
    list(pool.map(work, (True, True, False)))
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with BlockingClient(cluster.endpoints, timeout=60) as client:
        yield client


def test_the_last_release_counts_each_slot_of_a_holder_and_of_a_waiter(last_release, cluster, client):
    gpus = client.semaphore("tried", 4)
    gpus.set_limit(4)
    with ThreadPoolExecutor() as pool, gpus.acquire(count=3):
        assert python(last_release, "-c", TRY, cluster.endpoints[0]) == "1\n"
        pool.submit(gpus.acquire, count=2)
        cluster.wait_until(lambda: client.range("tried/line/", prefix=True).count == 2, "the client waits")
        assert python(last_release, "-c", TRY, cluster.endpoints[0]) == "0\n"


def test_an_equal_limit_holds_at_every_revision(last_release, cluster, client):
    def work(seed):
        rng = random.Random(seed)
        for _ in range(25):
            with suppress(NotAcquiredError), client.semaphore("shared", 4, count=rng.randint(1, 3), blocking=seed < 2) as held:
                assert max(held.slots) < 4
                time.sleep(0.005)

    command = [sys.executable, "-P", "-c", WORK, cluster.endpoints[0]]
    with subprocess.Popen(command, env=environment_of(last_release)) as old, ThreadPoolExecutor() as pool:
        try:
            cluster.wait_until(lambda: client.get("seen/old") is not None, "the old client holds")
            first = client.get("seen/old").mod_revision
            list(pool.map(work, range(4)))
        finally:
            last = client.put("stop", "").header.revision
    assert old.returncode == 0
    states = [client.range("shared/held/", prefix=True, revision=revision).kvs for revision in range(first, last)]
    assert max(map(len, states)) == 4
    assert any(len({bool(each.value) for each in keys}) == 2 for keys in states), "both versions have held together"
    assert client.range("shared/", prefix=True).count == 0
