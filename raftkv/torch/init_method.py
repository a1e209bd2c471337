"""Registers `init_process_group("gloo", init_method="raftkv://h1:2379,h2:2379/JOB?rank=0&world_size=4")`.

Rank and world size come from the address, from init_process_group's arguments, or from the environment. Each run gets new keys, unless
`round` names them. User, password and TLS files come from the environment (`client.environment`), and the endpoints do if the address has none.

The group gets torch's own TCPStore client, at an endpoint in a child process, so NCCL's threads never need the interpreter's lock.
"""

import os
import uuid
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta
from difflib import get_close_matches
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import torch.distributed as dist
from torch.distributed.rendezvous import register_rendezvous_handler

from raftkv.client.environment import Access, access_from
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.errors import ConfigError, RaftKVError
from raftkv.tcpstore import Namespace
from raftkv.tcpstore.process import EndpointProcess
from raftkv.torch.store import Store

SCHEME = "raftkv"
OPEN = -1
"""The world size of a group that members join and leave at any time."""
OPTIONS = ("rank", "world_size", "round")
RUNS = "runs"
"""The round whose keys the ranks use to agree on the round of their run."""


class GroupStore(dist.TCPStore):
    """The store of a process group. Its endpoint ends when torch has dropped the store and its clones, or with this process."""

    def __init__(self, access: Access, namespace: Namespace, timeout: timedelta) -> None:
        try:
            endpoint = EndpointProcess(access, namespace, timeout.total_seconds())
        except RaftKVError as error:
            raise dist.DistNetworkError(str(error)) from None
        super().__init__(endpoint.host, endpoint.port, is_master=False, timeout=timeout)
        self._endpoint = endpoint

    # These requests have no response in TCPStore's protocol. The response to a `check` comes when they are committed.

    def set(self, key: str, value: Any) -> None:
        super().set(key, value)
        self.check([key])

    def append(self, key: str, value: Any) -> None:
        super().append(key, value)  # type: ignore[misc, unused-ignore]  # torch's stubs lack it
        self.check([key])

    def multi_set(self, keys: list[str], values: list[Any]) -> None:
        super().multi_set(keys, values)  # type: ignore[misc, unused-ignore]
        self.check(keys[:1])

    def queue_push(self, key: str, value: Any) -> None:
        super().queue_push(key, value)
        self.check([key])

    def close(self) -> None:
        """Lets the endpoint end, although the store is still referenced."""
        self._endpoint.close()


def register() -> None:
    """Registers the scheme with torch. Idempotent."""
    with suppress(RuntimeError):  # already registered
        register_rendezvous_handler(SCHEME, rendezvous)


def rendezvous(url: str, timeout: timedelta = timedelta(minutes=30), **_options: Any) -> Iterator[tuple[GroupStore, int, int]]:
    """Torch's interface for schemes: yields a store, the rank and the world size.

    Raises ConfigError, DistNetworkError if the cluster does not respond within `timeout`, and DistStoreError if a rank does not.
    """
    parts = urlsplit(url)
    job = unquote(parts.path.strip("/"))
    options = {name: values[-1] for name, values in parse_qs(parts.query).items()}
    if not job:
        raise ConfigError(f"{url}: write raftkv://HOST:PORT,HOST:PORT/JOB?rank=0&world_size=4")
    for name in options.keys() - OPTIONS:
        near = get_close_matches(name, OPTIONS, 1, 0.5)
        raise ConfigError(f"{url}: unknown option {name}: write {near[0] if near else ' or '.join(OPTIONS)}")
    rank, world_size = _number(options, "rank"), _number(options, "world_size")
    if world_size != OPEN and rank >= world_size:
        raise ConfigError(f"rank={rank}: a world of {world_size} has the ranks 0 to {world_size - 1}")
    access = access_from()
    if parts.netloc:
        access = replace(access, endpoints=unquote(parts.netloc))
    parse_endpoints(access.endpoints, tls=access.tls is not None)
    round_name = options.get("round", "1")
    if "round" not in options and world_size != OPEN:
        with closing(Store(access, Namespace(job, RUNS), timeout=timeout)) as runs:
            runs.set_timeout(timeout)
            round_name = _join_run(runs, rank, world_size) if rank else _open_run(runs, world_size)
    yield GroupStore(access, Namespace(job, round_name), timeout), rank, world_size
    raise RuntimeError("a raftkv:// address initializes one process group: call init_process_group again for the next one")


def _open_run(runs: Store, world_size: int) -> str:
    """For rank 0: waits until all ranks have joined a new run, and returns the name of its round."""
    run = runs.add("last", 0) + 1
    runs.compare_set(f"{run - 1}/round", "", "abandoned")  # releases ranks that wait for a rank 0 that has died
    runs.multi_set([f"{run}/rank/0", "last"], ["1", str(run)])
    runs.wait([f"{run}/rank/{rank}" for rank in range(world_size)])
    name = f"{world_size}.{uuid.uuid4().hex}"
    runs.set(f"{run}/round", name)
    return name


def _join_run(runs: Store, rank: int, world_size: int) -> str:
    """Returns the name of the round that rank 0 chooses after this process has joined, so it is never that of an earlier run."""
    run = max(1, runs.add("last", 0))
    while True:
        runs.wait([f"{run}/rank/0"])
        if runs.add(f"{run}/rank/{rank}", 1) == 1:
            name = runs.get(f"{run}/round").decode()
            if name.startswith(f"{world_size}."):  # a smaller world may have formed without this rank
                return name
        run += 1


def _number(options: dict[str, str], name: str) -> int:
    text = options.get(name, os.environ.get(name.upper(), ""))
    if not text:
        raise ConfigError(f"{name} is missing: set it in the address or as {name.upper()} in the environment")
    if name == "world_size" and text == str(OPEN):
        return OPEN
    if not (text.isascii() and text.isdigit()):
        raise ConfigError(f"{name}={text}: write a whole number, from 0 on")
    return int(text)
