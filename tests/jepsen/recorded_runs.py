"""Records a store through threads, tasks, forks and kills: `python recorded_runs.py FOLDER SEED...`.

Each seed gives two directories: `SEED-correct`, and `SEED-stale` with one stale read. It is a program of its own because it forks.
"""

import asyncio
import multiprocessing
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import Path
from random import Random
from uuid import UUID

from raftkv_jepsen.testing import Recorder

FORK = multiprocessing.get_context("fork")
KEYS = (b"\xff", "x", UUID(int=7))
Number = Enum("Number", {f"N{number}": f"n{number}" for number in range(1000)})
EPOCH = datetime(2027, 1, 1, tzinfo=UTC)


@dataclass
class Row:
    number: object


FORMS = (
    (int, Decimal),
    (lambda n: Decimal(n) / 4, lambda n: n / 4),
    (lambda n: Decimal(f"1.{n:025}1"), lambda n: Decimal(f"1.{n:025}100")),
    (lambda n: {b"field": b"\xe9%d" % n},) * 2,
    (lambda n: UUID(int=n),) * 2,
    (lambda n: date(2000, 1, 1) + timedelta(n),) * 2,
    (lambda n: EPOCH + timedelta(n), lambda n: (EPOCH + timedelta(n)).astimezone(timezone(timedelta(hours=-5)))),
    (lambda n: Number[f"N{n}"],) * 2,
    (lambda n: Row({n, -1}), lambda n: Row({float(n), Decimal(-1)})),
)
"""How a client writes the number in the store, and how it reads it."""


class Store:
    """Registers of numbers in shared memory, without a lock that a killed client could hold."""

    def __init__(self, recorder, seed):
        self.recorder, self.numbers = recorder, FORK.RawArray("i", len(KEYS))
        self.forms = Random(seed).choices(FORMS, k=len(KEYS))

    def write(self, key, number):
        return self.recorder.call("write", self.forms[key][0](number), key=KEYS[key])

    def seen(self, key, number):
        return self.forms[key][1](number) if number else None

    def steps(self, client, rng):
        """Yields before and after each effect, where the client may pause, time out or be killed."""
        for number in range(client * 20 + 1, client * 20 + 11):
            key, is_write = rng.randrange(len(KEYS)), rng.random() < 0.5
            with (
                suppress(TimeoutError),
                self.write(key, number) if is_write else self.recorder.call("read", key=KEYS[key]) as call,
            ):
                yield from self.may_time_out(rng)
                if is_write:
                    self.numbers[key] = number
                else:
                    call.result = self.seen(key, self.numbers[key])
                yield from self.may_time_out(rng)

    @staticmethod
    def may_time_out(rng):
        yield
        if rng.random() < 0.03:
            raise TimeoutError


def in_threads(clients):
    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(lambda steps: [time.sleep(0) for _ in steps], clients))


def in_tasks(clients):
    async def take(steps):
        for _ in steps:
            await asyncio.sleep(0)

    async def main():
        await asyncio.gather(*map(take, clients))

    asyncio.run(main())


def killed_after(count, steps):
    for number, _ in enumerate(steps):
        if number == count:
            os.kill(os.getpid(), signal.SIGKILL)
        yield


def work(store, worker, seed):
    rng = Random(f"{seed} {worker}")
    clients = [store.steps(3 * worker + each, Random(rng.random())) for each in range(3)]
    if rng.random() < 0.4:
        clients[0] = killed_after(rng.randrange(18), clients[0])
    rng.choice([in_threads, in_tasks])(clients)


def read_after_two_writes(store, key, is_stale):
    for number in (998, 999):
        with store.write(key, number):
            store.numbers[key] = number
    with store.recorder.call("read", key=KEYS[key]) as call:
        call.result = store.seen(key, 998 if is_stale else store.numbers[key])
    os.kill(os.getpid(), signal.SIGKILL)


def record(directory, seed, *, is_stale):
    rng, store = Random(seed), Store(Recorder(directory), seed)
    workers = [FORK.Process(target=work, args=(store, worker, seed)) for worker in range(rng.randint(1, 4))]
    workers.append(FORK.Process(target=read_after_two_writes, args=(store, rng.randrange(len(KEYS)), is_stale)))
    in_tasks([store.steps(30, rng)])
    for worker in rng.sample(workers, len(workers)):
        worker.start()
    time.sleep(rng.random() / 200)
    if rng.random() < 0.5:
        workers[0].kill()
    for worker in workers:
        worker.join()
        assert worker.exitcode in {0, -signal.SIGKILL}


if __name__ == "__main__":
    for each in sys.argv[2:]:
        for name in ("correct", "stale"):
            record(Path(sys.argv[1], f"{each}-{name}"), int(each), is_stale=name == "stale")
