"""What torch's own parts do with raftkv in place of torch's: its TCPStore client, its launcher, its agent.

Each operation of a store has the same outcome at torch's own server, at an endpoint of raftkv and at raftkv's Store. Where raftkv differs
on purpose, the test says why.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import count
from random import Random
from typing import Any

import pytest
import torch.distributed as dist
from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
from torch.distributed.elastic.rendezvous import RendezvousClosedError, RendezvousParameters
from torch.distributed.launcher.api import LaunchConfig, elastic_launch
from torch.distributed.run import get_args_parser

from raftkv.client import BlockingClient
from raftkv.errors import ConfigError
from raftkv.pb import rendezvous as pb
from raftkv.tcpstore import Namespace
from raftkv.torch import Store
from raftkv.torch._launch.handler import RaftkvRendezvous, create_handler
from raftkv.torch.background import Access
from raftkv.torch.init_method import rendezvous
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_chaos.rigs.store_endpoint import endpoint
from tests.tcpstore.wire_client import connected

TIMEOUT = timedelta(seconds=20)
SHORT = timedelta(milliseconds=50)
NUMBERS = count()
LISTS_KEYS = hasattr(dist.TCPStore, "list_keys")
SCOPE = "module" if LISTS_KEYS else "function"
"""The stores of an older torch cannot be emptied, so each test gets new ones."""
needs_clone = pytest.mark.skipif(not hasattr(dist.TCPStore, "clone"), reason="this torch cannot clone a store")

STEPS: list[tuple[Any, ...]] = [
    ("set", "a", "1"),
    ("get", "a"),
    ("add", "a", 5),
    ("add", "n", -2),
    ("get", "n"),
    ("compare_set", "c", "", "x"),
    ("compare_set", "c", "x", "y"),
    ("compare_set", "c", "other", "z"),
    ("compare_set", "missing", "x", "z"),
    ("compare_set", "empty", "", ""),
    ("compare_set", "empty", "", "full"),
    ("check", ["a", "n"]),
    ("check", ["a", "missing"]),
    ("append", "a", "7"),
    ("append", "appended", "7"),
    ("get", "a"),
    ("get", "appended"),
    ("multi_set", ["k1", "k2"], ["v1", "v2"]),
    ("multi_get", ["k2", "k1"]),
    ("num_keys",),
    ("delete_key", "k1"),
    ("delete_key", "k1"),
    ("num_keys",),
    ("wait", ["a", "k2"]),
    ("wait", ["missing"], SHORT),
    ("wait", ["a", "missing"], SHORT),
    ("get", "a"),
    ("queue_push", "q", "1"),
    ("queue_push", "q", "2"),
    ("queue_len", "q"),
    ("queue_pop", "q"),
    ("queue_pop", "q", False),
    ("queue_pop", "q", False),
    ("queue_len", "q"),
    ("check", ["q"]),
    ("queue_push", "q", "3"),
    ("check", ["q"]),
    ("get", "q"),
    ("num_keys",),
    ("delete_key", "q"),
    ("wait", ["q"]),
    ("queue_len", "q"),
    ("queue_pop", "q"),
    ("set", "", ""),
    ("get", ""),
    ("set", "odd \x00%é/", "\x00é"),
    ("get", "odd \x00%é/"),
    ("set", "large", "x" * 300_000),
    ("get", "large"),
    ("set", "largest", "x" * (8 * 1024 * 1024)),
    ("multi_get", ["largest"] * 9),
    ("barrier", "alone", 1),
    ("barrier", "alone", 2),
    ("barrier", "few", 2, SHORT),
    ("get", "few"),
    ("barrier", "few", 2),
    ("list_keys",),
]


@pytest.fixture(scope=SCOPE)
def reference() -> dist.Store:
    return dist.TCPStore("127.0.0.1", 0, is_master=True, timeout=TIMEOUT, wait_for_workers=False)


@pytest.fixture(scope=SCOPE, params=["endpoint", "store"])
def ours(request: pytest.FixtureRequest, cluster: ServerCluster) -> Iterator[dist.Store]:
    endpoints = ",".join(cluster.endpoints)
    namespace = Namespace("same", str(next(NUMBERS)))
    if request.param == "store":
        store = Store(Access(endpoints), namespace)
        yield store
        store.close()
        return
    with endpoint(endpoints, namespace.job, namespace.round) as port:
        yield dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT)


def emptied(*stores: dist.Store) -> None:
    for store in stores if LISTS_KEYS else ():
        for key in store.list_keys():
            store.delete_key(key)
        while store.queue_len("q"):
            store.queue_pop("q")


def outcome(store: dist.Store, name: str, *args: Any) -> Any:
    """What came of it; of an error its kind, for the texts name addresses."""
    try:
        result = getattr(store, name)(*args)
    except dist.DistError as error:
        return type(error).__name__
    return sorted(result) if name == "list_keys" else result


def compare(reference: dist.Store, ours: dist.Store, steps: list[tuple[Any, ...]]) -> None:
    emptied(reference, ours)
    has_queues = hasattr(reference, "queue_push")
    for drawn in steps:
        if not hasattr(reference, drawn[0]) or (not has_queues and drawn[1:] in (("q",), (["q"],))):
            continue
        if drawn == ("get", "few") and not hasattr(reference, "barrier"):
            continue
        # Nobody is hurried where the keys are there: the machine may be busy.
        step = ("wait", drawn[1]) if drawn[0] == "wait" and reference.check(drawn[1]) else drawn
        expected = outcome(reference, *step)
        assert outcome(ours, *step) == expected, step


def test_each_operation(reference: dist.Store, ours: dist.Store) -> None:
    compare(reference, ours, STEPS)


@pytest.mark.parametrize("seed", range(4))
def test_random_operations(reference: dist.Store, ours: dist.Store, seed: int) -> None:
    rng = Random(seed)
    keys = [f"key{number}" for number in range(3)]
    makers: list[Callable[[], tuple[Any, ...]]] = [
        lambda: ("set", rng.choice(keys), str(rng.randrange(3))),
        lambda: ("add", rng.choice(["n", "m"]), rng.randrange(-5, 5)),
        lambda: ("compare_set", rng.choice(keys), rng.choice(["", "0", "1"]), str(rng.randrange(3))),
        lambda: ("append", rng.choice(keys), "+"),
        lambda: ("delete_key", rng.choice([*keys, "n"])),
        lambda: ("check", rng.sample([*keys, "n", "m"], 2)),
        lambda: ("multi_set", keys, ["x", "y", "z"]),
        lambda: ("wait", rng.sample(keys, 2), SHORT),
        lambda: ("queue_push", "q", str(rng.randrange(100))),
        lambda: ("queue_pop", "q", False),
        lambda: ("queue_len", "q"),
        lambda: ("num_keys",),
        lambda: ("list_keys",),
    ]
    compare(reference, ours, [rng.choice(makers)() for _ in range(120)])


@needs_clone
def test_multi_get_returns_no_value_from_before_its_wait(ours: dist.Store) -> None:
    emptied(ours)
    writer = ours.clone()
    with ThreadPoolExecutor(1) as threads:
        for run in range(20):  # in most runs the reader finds the old value before it waits
            writer.set("a", "old")
            assert writer.check(["a"])
            reading = threads.submit(ours.multi_get, ["a", f"b{run}"])
            assert not writer.check([f"b{run}"])
            writer.multi_set(["a", f"b{run}"], ["new", "new"])
            assert reading.result() == [b"new", b"new"]


def test_prefixed_store(ours: dist.Store) -> None:
    emptied(ours)
    prefixed = dist.PrefixStore("outer", dist.PrefixStore("inner", ours))
    prefixed.set("a", "1")
    assert (prefixed.get("a"), ours.get("inner/outer/a"), prefixed.add("n", 2)) == (b"1", b"1", 2)
    prefixed.multi_set(["b", "c"], ["2", "3"])
    assert prefixed.multi_get(["b", "c"]) == [b"2", b"3"]
    assert prefixed.compare_set("a", "1", "4") == b"4"
    assert prefixed.delete_key("a")
    assert not prefixed.check(["a"])
    with pytest.raises(dist.DistStoreError):
        prefixed.wait(["never"], SHORT)


def test_number_that_is_none_ends_the_connection_as_in_torch(endpoints: str) -> None:
    with endpoint(endpoints, "same", str(next(NUMBERS))) as port:
        store = dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT)
        store.set("a", "many")
        with pytest.raises(dist.DistError):
            store.add("a", 1)
        again = dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT)
        assert again.get("a") == b"many"


def test_store_and_endpoint_show_the_same_keys(endpoints: str) -> None:
    namespace = Namespace("same", str(next(NUMBERS)))
    store = Store(Access(endpoints), namespace)
    with endpoint(endpoints, namespace.job, namespace.round) as port:
        client = dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT)
        store.set("a", "1")
        assert client.get("a") == b"1"
        client.add("n", 4)
        assert store.add("n", 1) == 5
    store.close()


@needs_clone
def test_store_outlives_whoever_made_it(endpoints: str) -> None:
    prefixed = dist.PrefixStore("p", Store(Access(endpoints), Namespace("same", str(next(NUMBERS)))))
    clone = prefixed.clone()
    clone.set("a", "1")
    assert prefixed.get("a") == b"1"


def test_empty_queue_is_a_store_error_in_every_version(endpoints: str) -> None:
    store = Store(Access(endpoints), Namespace("same", str(next(NUMBERS))))
    with pytest.raises(dist.DistStoreError, match="queue is empty"):
        store.queue_pop("q", block=False)
    store.close()


def test_store_keeps_the_timeout_that_a_prefix_store_sets(endpoints: str) -> None:
    prefixed = dist.PrefixStore("p", Store(Access(endpoints), Namespace("same", str(next(NUMBERS)))))
    prefixed.set_timeout(SHORT)
    with pytest.raises(dist.DistStoreError, match="timeout after 50ms"):
        prefixed.get("never")


@pytest.mark.skipif(not LISTS_KEYS, reason="this torch cannot list keys")
def test_list_of_keys_has_no_keys_that_other_programs_set(endpoints: str) -> None:
    namespace = Namespace("same", str(next(NUMBERS)))
    store = Store(Access(endpoints), namespace)
    with BlockingClient(endpoints.split(","), timeout=20) as client:
        client.put(namespace.key(b"without-a-slash"), b"1")
    store.set("a", "1")
    with endpoint(endpoints, namespace.job, namespace.round) as port:
        client_of_torch = dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT)
        assert store.list_keys() == client_of_torch.list_keys() == ["a"]
    store.close()


# --- the launcher and its agent ---------------------------------------------------------------------------------------------


def launch(endpoints: str, job: str, command: str) -> None:
    """As a program does it, without torchrun."""
    options = {"last_call_timeout": "0", "node": "a"}
    config = LaunchConfig(
        1,
        1,
        1,
        run_id=job,
        rdzv_backend="raftkv",
        rdzv_endpoint=endpoints,
        rdzv_configs=options,
        local_addr="127.0.0.1",
        max_restarts=0,
    )
    elastic_launch(config, command)()


def agent(endpoints: str, job: str, **options: str) -> RaftkvRendezvous:
    address = options.pop("address", "127.0.0.1")
    return create_handler(RendezvousParameters("raftkv", endpoints, job, 1, 2, address, **{"last_call_timeout": "0"} | options))


def test_launch_while_an_error_is_handled_succeeds_and_a_second_one_does_not_end_the_program(endpoints: str) -> None:
    try:
        int("no number")
    except ValueError:
        launch(endpoints, "handling", "/bin/true")
    with BlockingClient(endpoints.split(","), timeout=20) as client:
        assert client.rendezvous("handling").look().outcome == pb.SUCCEEDED
    with pytest.raises(RendezvousClosedError, match="all nodes succeeded"):
        launch(endpoints, "handling", "/bin/true")


def test_failed_launch_is_the_reason_of_the_job(endpoints: str) -> None:
    with pytest.raises(ChildFailedError):
        launch(endpoints, "false", "/bin/false")
    with BlockingClient(endpoints.split(","), timeout=20) as client:
        assert client.rendezvous("false").look().reason == "a failed: rank 0 on 127.0.0.1, exit code 1"


def test_default_id_of_torchrun_is_refused(endpoints: str) -> None:
    default = get_args_parser().parse_args(["train.py"]).rdzv_id
    with pytest.raises(ConfigError, match="--rdzv-id team/exp: an id has no slashes: write team-exp"):
        create_handler(RendezvousParameters("raftkv", "127.0.0.1:1", "team/exp", 1, 1))
    with pytest.raises(ConfigError, match="--rdzv-id is not set"):
        agent(endpoints, default)


@pytest.mark.parametrize("outcome", [pb.CANCELED, pb.FAILED])
def test_agent_whose_job_is_closed_stops_its_workers(cluster: ServerCluster, endpoints: str, outcome: pb.Outcome) -> None:
    handler = agent(endpoints, f"closed-{outcome}")
    handler.next_rendezvous()
    with BlockingClient(endpoints.split(","), timeout=20) as client:
        client.rendezvous(handler.get_run_id()).close("enough", outcome=outcome)
    cluster.wait_until(lambda: handler.num_nodes_waiting() == 1, "the agent has to join again, and then learns why it cannot")
    with pytest.raises(RendezvousClosedError, match="enough"):
        handler.next_rendezvous()
    handler.shutdown()


async def test_all_workers_can_get_the_endpoint_of_rank_0(endpoints: str) -> None:
    """Torch's asynchronous checkpoints and torchft's manager pass MASTER_ADDR on to other nodes."""
    options = {"master_addr": "rank0", "rank_order": "natural", "last_call_timeout": "30"}
    handlers = [agent(endpoints, "shared", node=f"n{n}", address=f"127.0.0.{2 + n}", **options) for n in range(2)]
    for _ in range(2):
        found = await asyncio.gather(*(asyncio.to_thread(handler.next_rendezvous) for handler in handlers))
        addresses = {(info.bootstrap_store_info.master_addr, info.bootstrap_store_info.master_port) for info in found}
        ((host, port),) = addresses
        assert host == "127.0.0.2"
        found[1].store.set("a", "1")
        async with connected(port, host) as client:
            assert await client.get(b"/a") == b"1"
    for handler in handlers:
        await asyncio.to_thread(handler.shutdown)


def test_group_of_open_size(endpoints: str) -> None:
    store, rank, world_size = next(rendezvous(f"raftkv://{endpoints}/open?rank=3&world_size=-1"))
    store.close()
    assert (rank, world_size) == (3, -1)
