"""kazoo's recipes on ZooKeeper. Each case does the same as its namesake in `client_cases`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event
from typing import Any

from benchmarks.aged_store import TIMEOUT_S, WrongAnswerError
from benchmarks.features.trial import Case, Trial, expect


def _tree_cache(trial: Trial, client: Any) -> None:
    from kazoo.recipe.cache import TreeCache, TreeEvent  # noqa: PLC0415 (only this peer needs it)

    values, root, loaded = trial.values(trial.size), trial.prefix.decode().rstrip("/"), Event()
    client.create(root)
    for created in [client.create_async(key.decode(), value) for key, value in values.items()]:
        created.get()
    with trial.timed():
        cache = TreeCache(client, root)
        cache.listen(lambda event: loaded.set() if event.event_type == TreeEvent.INITIALIZED else None)
        cache.start()
        expect(loaded.wait(TIMEOUT_S), True)
        found = {key: cache.get_data(key.decode()).data for key in values}
        cache.close()
    expect(found, values)


def _acquire(trial: Trial, lock: Any) -> None:
    with trial.timed(trial.repeats):
        results = {(lock.acquire(), lock.release()) for _ in range(trial.repeats)}
    expect(results, {(True, True)})


def _queue(trial: Trial, client: Any) -> None:
    queue, items, taken = client.LockingQueue(trial.name), [*trial.values(trial.size + trial.repeats).values()], []
    for item in items[: trial.size]:
        queue.put(item)
    with trial.timed(trial.repeats):
        for item in items[trial.size :]:
            queue.put(item)
            taken.append(queue.get(TIMEOUT_S))
            queue.consume()
    expect(taken, items[: trial.repeats])


def _counter(trial: Trial, client: Any) -> None:
    counter = client.Counter(trial.name)
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            counter += 1
    expect(counter.value, trial.repeats)


def _barrier(trial: Trial, client: Any) -> None:
    barrier, results = client.Barrier(trial.name), set()
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            barrier.create()
            results.add((barrier.remove(), barrier.wait(TIMEOUT_S)))
    expect(results, {(True, True)})


def _party(trial: Trial, client: Any) -> None:
    members, seen = [value.hex()[: len(value)] for value in trial.values(trial.repeats).values()], []
    with trial.timed(trial.repeats):
        for data in members:
            party = client.Party(trial.name, data)
            party.join()
            seen += iter(party)  # a list would call `len`, which is one more request
            party.leave()
    expect(seen, members)


@contextmanager
def _connected(endpoint: str) -> Iterator[Any]:
    from kazoo.client import KazooClient  # noqa: PLC0415 (only this peer needs it)
    from kazoo.exceptions import KazooException  # noqa: PLC0415

    client = KazooClient(endpoint)
    client.start()
    try:
        yield client
    except KazooException as error:
        raise WrongAnswerError(repr(error)) from error
    finally:
        client.stop()
        client.close()


def _run(case: Callable[[Trial, Any], None], trial: Trial) -> None:
    with _connected(trial.endpoint) as client:
        case(trial, client)


_CASES: dict[str, Callable[[Trial, Any], None]] = {
    "tree-cache": _tree_cache,
    "read-lock": lambda trial, client: _acquire(trial, client.ReadLock(trial.name)),
    "semaphore": lambda trial, client: _acquire(trial, client.Semaphore(trial.name, max_leases=trial.size)),
    "queue": _queue,
    "counter": _counter,
    "barrier": _barrier,
    "party": _party,
}
KAZOO: dict[str, Case] = {feature: partial(_run, case) for feature, case in _CASES.items()}
