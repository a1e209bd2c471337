"""One process of `python_clients`: `python -m benchmarks.python_client kazoo|raftkv put|lock|queue ENDPOINTS SECONDS QUEUE`.

Prints an empty line when it is connected, starts when its input ends, and prints the seconds of each operation as JSON.
"""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import chain, repeat
from time import perf_counter

from raftkv.client import BlockingClient

VALUE_BYTES = 256
BACKLOG = 3
"""The items that each worker adds to the queue at its start. From then on it puts one for each that it takes."""
Operations = dict[str, Callable[[], object]]


@contextmanager
def _raftkv(endpoints: str, queue_name: str) -> Iterator[Operations]:
    with BlockingClient(endpoints) as client:
        lock, queue = client.lock("/lock"), client.queue(queue_name)

        def take() -> None:
            with queue.take():
                pass

        yield {
            "put": lambda: client.put("/key", os.urandom(VALUE_BYTES)),
            "lock": lambda: _pass_on(lock),
            "queue": _cycle(queue.put, take),
        }


@contextmanager
def _kazoo(endpoints: str, queue_name: str) -> Iterator[Operations]:
    from kazoo.client import KazooClient  # noqa: PLC0415 (only this peer needs it)

    client = KazooClient(endpoints)
    client.start()
    client.ensure_path("/key")
    lock, queue = client.Lock("/lock"), client.LockingQueue(queue_name)

    def take() -> None:
        queue.get()
        queue.consume()

    yield {
        "put": lambda: client.set("/key", os.urandom(VALUE_BYTES)),
        "lock": lambda: _pass_on(lock),
        "queue": _cycle(queue.put, take),
    }
    client.stop()


def _cycle(put: Callable[[bytes], object], take: Callable[[], None]) -> Callable[[], None]:
    counts = chain([BACKLOG + 1], repeat(1))

    def cycle() -> None:
        for _ in range(next(counts)):
            put(os.urandom(VALUE_BYTES))
        take()

    return cycle


def _pass_on(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass


def main() -> None:
    """Repeats one operation."""
    library, name, endpoints, seconds, queue_name = sys.argv[1:]
    with {"kazoo": _kazoo, "raftkv": _raftkv}[library](endpoints, queue_name) as operations:
        operation = operations[name]
        operation()
        print(flush=True)
        sys.stdin.read()
        durations: list[float] = []
        end = perf_counter() + float(seconds)
        while (began := perf_counter()) < end:
            operation()
            durations.append(perf_counter() - began)
    print(json.dumps(durations))


if __name__ == "__main__":
    main()
