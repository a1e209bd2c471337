"""`python -m tests.client.growth.repeat [ROW ...]` repeats rows of the table, and prints what has grown and what was not called."""

import asyncio
import gc
import inspect
import json
import logging
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from itertools import count

import raftkv.client
from raftkv.client import BlockingClient, Client
from raftkv.client.blocking import finish
from raftkv.client.transport import watch_stream
from raftkv.recipes import work
from raftkv.testing import Cluster
from tests.client.growth import census
from tests.client.growth.operations import HOLDS, TABLE, AsAsync

N = 4
PATIENCE_S = 20
"""Timers keep closed connections and ended holds for a moment, so a count may come too early. A leak shows in all recounts."""
BOUNDED = {
    "--snapshot-count": ("rows of LOG", "*.messages.Entry", "Log._cache", "LogStore._offsets", "table files"),
    "128 responses for each of 65,536 clients": ("rows of REQUESTS", "*.request_ids._Client", "RequestTable._clients"),
    "the cache of rows": ("_Recent.*",),
    "the caches of headers": ("HeadReader.*", "FrameReader._blocks", "*.RequestHead", "*.routing.Route"),
    "the cache of the key ranges of 256 jobs": ("*.RangeRequest",),
    "the history for the dashboard and the metrics": (
        "*.LoggedEvent",
        "EventLog._events",
        "Timeline.*",
        "*samples",
        "*Sample",
        "ClusterView._activity",
    ),
    "pruned in proportion to the live leases": (
        "LeaseExpiryQueue._heap",
        "LeaseExpiryQueue._checkpoints",
        "Renewals._promised_at",
    ),
    "the periodic check of the database's files": ("WalEnd._files", "pathlib*Path"),
    "the number of tables": ("Batch.rows",),
    "the caches of the standard library": ("re.Pattern", "_struct.Struct"),
    "asyncio prunes cancelled timers": ("OwnLoop._scheduled", "*.Context"),
}
"""What grows for longer than this test runs, by its bound."""
NAMES = (f"name-{number:05}" for number in count())


class Callers:
    """The ways to run a row. Each uses both clients, from a new task and from a new thread."""

    def __init__(self, endpoints):
        self._endpoints = endpoints
        self.client, self.blocking = self._connect()

    def _connect(self):
        return Client(self._endpoints, timeout=60), AsAsync(BlockingClient(self._endpoints, timeout=60))

    async def kept_clients(self, row):
        await run_row(row, self.client, self.blocking)

    async def dropped_clients(self, row):
        client, blocking = self._connect()
        await run_row(row, client, blocking)
        if row in HOLDS:  # the manual: a client that is never closed keeps its lease
            await client.close()
            await blocking.close()


async def run_row(row, client, blocking):
    await asyncio.get_running_loop().create_task(row(client, next(NAMES)))
    with ThreadPoolExecutor(1) as thread:
        await asyncio.wrap_future(thread.submit(finish, row(blocking, next(NAMES))))


def public_operations():
    """The code of each public method of the exported classes, except what they inherit from the standard library."""
    for name in raftkv.client.__all__:
        kind = getattr(raftkv.client, name)
        if inspect.isclass(kind) and not issubclass(kind, BaseException):
            for attribute, method in inspect.getmembers(kind, inspect.isfunction):
                if not attribute.startswith("_") and method.__module__.startswith("raftkv."):
                    yield inspect.unwrap(method).__code__


async def not_called(callers, rows):
    """Runs each row once, which also loads all modules."""
    remaining = set(public_operations())

    def on_call(frame, *_):
        remaining.discard(frame.f_code)

    await callers.blocking.healthy()  # the client's thread would remain traced
    sys.settrace(on_call)
    threading.settrace(on_call)
    for row in rows:
        await callers.dropped_clients(row)
    sys.settrace(None)
    threading.settrace(None)
    return sorted(code.co_qualname for code in remaining)


def is_bounded(name):
    return any(fnmatchcase(name, pattern) for patterns in BOUNDED.values() for pattern in patterns)


async def growth(run, rows, client, member):
    """What the second N repetitions add. A leak adds at least N; half of that allows for work in the background."""

    async def repeat():
        for row in rows * N:
            await run(row)

    async def counts():
        await client.compact((await client.put("revision", "")).header.revision, physical=True)
        await asyncio.to_thread(gc.collect)
        return {"member": await asyncio.to_thread(census.census_of_member, member), "client": census.census()}

    await repeat()
    before = await counts()
    await repeat()
    recounts = []
    deadline = asyncio.get_running_loop().time() + PATIENCE_S
    while True:
        latest = {
            f"{side}: {name}": added
            for side, after in (await counts()).items()
            for name, added in (after - before[side]).items()
            if added > N / 2 and not is_bounded(name)
        }
        recounts.append(latest)
        grown = {name: added for name, added in latest.items() if all(name in each for each in recounts)}
        if not grown or asyncio.get_running_loop().time() > deadline:
            return grown


async def report(endpoints, member, rows):
    callers = Callers(endpoints)
    # These leases open the keepalive streams at once. A lock's lease does that at its first renewal, perhaps after the first count.
    async with callers.client, callers.blocking, callers.client.lease(600), callers.blocking.lease(600):
        return {
            "not called": await not_called(callers, rows),
            "kept clients": await growth(callers.kept_clients, rows, callers.client, member),
            "dropped clients": await growth(callers.dropped_clients, rows, callers.client, member),
        }


def main(names):
    logging.disable(logging.WARNING)
    # These timers keep objects for seconds, which would raise the first count and so hide a leak.
    watch_stream.LINGER_S = 0
    work.Work.report_if_open = work.Work.give_up_after = lambda *_: None
    rows = [row for row in TABLE if row.__name__ in names or not names]
    with tempfile.TemporaryDirectory() as folder:
        member = f"{folder}/census"

        class CountingCluster(Cluster):
            program = (sys.executable, census.__file__, member, "serve")

        with CountingCluster(options={"bcrypt-cost": 4}) as cluster:
            json.dump(asyncio.run(report(cluster.endpoints, member, rows)), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1:])
