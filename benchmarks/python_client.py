"""One process of `python_clients`: `python -m benchmarks.python_client kazoo|raftkv put|lock ENDPOINTS SECONDS`.

Prints an empty line when it is connected, starts when its input ends, and prints the seconds of each operation as JSON.
"""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from time import perf_counter

from raftkv.client import BlockingClient

VALUE_BYTES = 256
Operations = dict[str, Callable[[], object]]


@contextmanager
def _raftkv(endpoints: str) -> Iterator[Operations]:
    with BlockingClient(endpoints) as client:
        lock = client.lock("/lock")
        yield {"put": lambda: client.put("/key", os.urandom(VALUE_BYTES)), "lock": lambda: _pass_on(lock)}


@contextmanager
def _kazoo(endpoints: str) -> Iterator[Operations]:
    from kazoo.client import KazooClient  # noqa: PLC0415 (only this peer needs it)

    client = KazooClient(endpoints)
    client.start()
    client.ensure_path("/key")
    lock = client.Lock("/lock")
    yield {"put": lambda: client.set("/key", os.urandom(VALUE_BYTES)), "lock": lambda: _pass_on(lock)}
    client.stop()


def _pass_on(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass


def main() -> None:
    """Repeats one operation."""
    library, name, endpoints, seconds = sys.argv[1:]
    with {"kazoo": _kazoo, "raftkv": _raftkv}[library](endpoints) as operations:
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
