"""The semaphore through both clients and the command line, against real servers. Its rules are tested in tests/recipes."""

import asyncio
import json
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import BlockingClient, BlockingLock
from raftkv.errors import LimitConflictError
from raftkv.recipes.semaphore import MAX_COUNT
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.harness.preloaded import run_raftkv


@pytest.fixture
def blocking(endpoint):
    with BlockingClient(endpoint, timeout=20.0) as client:
        yield client


@pytest.fixture
def lock(endpoint, prefix):
    """Runs `raftkv lock` for the semaphore of the test."""
    return lambda *words: run_raftkv("--endpoints", endpoint, "lock", prefix + "g", *words)


async def test_the_largest_count_fits_into_a_transaction(client, prefix):
    gpus = client.semaphore(prefix + "g", MAX_COUNT + 1, count=MAX_COUNT, label="x" * 255)
    held = await gpus.acquire()
    assert held.slots == tuple(range(MAX_COUNT))
    with pytest.raises(TimeoutError):
        await gpus.acquire(timeout=0.2)
    successor = asyncio.get_running_loop().create_task(gpus.acquire())
    await client.delete(held.key)
    await held.release()
    await (await successor).release()


async def test_clients_that_do_not_wait_get_distinct_numbers(client, prefix):
    gpus = client.semaphore(prefix + "g", 16, count=2, blocking=False)
    holds = await asyncio.gather(*(gpus.acquire() for _ in range(8)))
    assert sorted(slot for held in holds for slot in held.slots) == list(range(16))


def test_threads_take_slots_and_change_the_limit(blocking, prefix):
    gpus = blocking.semaphore(prefix + "g", 2, count=2, label="train")
    assert isinstance(gpus, BlockingLock)
    with ThreadPoolExecutor() as pool, gpus as held:
        assert (held.slots, held.label, gpus.locked(), len(gpus.contenders())) == ((0, 1), "train", True, 1)
        with pytest.raises(LimitConflictError):
            blocking.semaphore(prefix + "g", 8).acquire()
        waiting = pool.submit(gpus.acquire, count=1, label="eval")
        gpus.set_limit(3)
        with waiting.result() as other:
            assert (other.slots, other.label, gpus.get_limit()) == ((2,), "eval", 3)
        gpus.set_limit(None)
    assert blocking.range(prefix, prefix=True).count == 0


@pytest.mark.parametrize("has_limit", [True, False])
def test_a_program_does_not_run_beside_the_other_kind_of_holder(blocking, prefix, lock, has_limit):
    name, limit = prefix + "g", ("--limit", "4")
    mistaken, right = ((), limit) if has_limit else (limit, ())
    with blocking.semaphore(name, 4) if has_limit else blocking.lock(name):
        refused = lock(*mistaken, "--", "echo", "runs")
        assert (refused.returncode, refused.stdout) == (1, b"")
        assert (b"pass --limit" if has_limit else b"remove --limit") in refused.stderr
    assert lock(*right, "--", "echo", "runs").stdout == b"runs\n"
    assert blocking.range(prefix, prefix=True).count == 0


def test_a_lock_runs_beside_a_queue_of_its_name(blocking, prefix, lock):
    queue = blocking.queue(prefix + "g")
    queue.put("item")
    with queue.take():
        assert lock("--", "echo", "runs").stdout == b"runs\n"


def test_a_program_gets_its_slots_and_the_command_in_the_error_proceeds(blocking, prefix, lock):
    show = ("--", "sh", "-c", "echo $RAFTKV_SLOTS")
    with blocking.semaphore(prefix + "g", 4):
        assert lock("--limit", "4", "--count", "2", *show).stdout == b"1,2\n"
        assert lock("--limit", "4", "--count", "4", "--timeout", "0s", *show).returncode == 75
        refused = lock("--limit", "8", *show)
        assert (refused.returncode, refused.stdout) == (1, b"")
        assert b"--set-limit 8" in refused.stderr
        assert lock("--set-limit", "8").returncode == 0
        assert lock("--limit", "4", "--count", "5", *show).stdout == b"1,2,3,4,5\n"
        assert lock("--unset-limit").returncode == 0
    assert blocking.range(prefix, prefix=True).count == 0


def test_status_lists_a_hold_of_several_slots_once(endpoint, prefix, lock):
    with CommandLine(RAFTKV, [endpoint], "lock", prefix + "g", "--limit", "4", "--count", "3", "--label", "train") as holding:
        holding.read_until(b"/held/")
        (row,) = json.loads(lock("--status", "-w", "json").stdout)
        assert "train" in str(row)
        assert holding.end(signal.SIGINT)[0] == 0


@pytest.mark.parametrize(
    "words",
    [
        ("echo", "--limit", "100"),
        ("--count", "2"),
        ("--label", "x"),
        ("--set-limit", "2", "--", "true"),
        ("--set-limit", "2", "--unset-limit"),
    ],
    ids=" ".join,
)
def test_options_that_would_have_no_effect_are_rejected(lock, words):
    assert lock(*words).returncode == 2
