"""A torch.distributed.Store over the keys of a round, without TCPStore's protocol: for agents and single processes.

C++ code calls it, through PrefixStore, by the names of its methods: `deleteKey` and `getNumKeys` in that spelling, all others with
underscores. Each such call takes the interpreter's lock, so workers use TCPStore's own client and an endpoint in another process.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import torch.distributed as dist

from raftkv.client.environment import Access
from raftkv.errors import RaftKVError
from raftkv.pb.update import Change
from raftkv.tcpstore.keyspace import Found, Namespace, Space, changed_during, opened
from raftkv.torch.background import Resident, with_client

Data = str | bytes

_QUEUE_EMPTY = getattr(dist, "QueueEmptyError", dist.DistStoreError)
"""Older versions of torch have no queues, and only the base class."""
_KEPT: list[Store] = []
"""Open stores. A PrefixStore does not keep a Python object alive, so this does."""


@dataclass(frozen=True, slots=True)
class Shared:
    """Keys that several stores, or a server and its store, use together."""

    space: Space
    resident: Resident[Any]
    """Runs the key space; closing it closes all users."""


class Store(dist.Store):
    """The keys of one round of a job, the same as TCPStore's clients get from a StoreServer of this namespace.

    Thread-safe. Waits for keys end with `DistStoreError` after the store's timeout, or that of the call.
    """

    def __init__(
        self, access: Access, namespace: Namespace, *, shared: Shared | None = None, timeout: timedelta | None = None
    ) -> None:
        """Connects to the cluster.

        Args:
            access: Endpoints and credentials of the cluster.
            namespace: The job and round whose keys to use.
            shared: The keys of a clone or of a StoreServer (`StoreServer.store`); None: a separate connection to the cluster.
            timeout: Limit for the first response of the cluster; None: no limit.

        Raises:
            DistNetworkError: The cluster did not respond in time; the text names the endpoints and their errors.
        """
        super().__init__()
        self._access = access
        self._namespace = namespace
        self._shared = shared or _opened(access, namespace, timeout)
        self._resident = self._shared.resident
        self._space = self._shared.space
        _KEPT.append(self)

    def close(self) -> None:
        """Closes the connection to the cluster, also for stores that share it. The keys stay until `ttl_s` of the namespace has passed."""
        self._resident.close()
        if self in _KEPT:
            _KEPT.remove(self)

    # --- torch.distributed.Store

    def set(self, key: str, value: Data) -> None:
        self._change(Change.SET, key, _bytes(value))

    def get(self, key: str) -> bytes:
        return self._wait([key], None)[0].value or b""

    def add(self, key: str, amount: int) -> int:
        number = self._run(self._space.add(_name(key), amount))
        if number is None:
            raise ValueError(f"cannot add {amount} to {key}: its value is not a number, or the sum is too large")
        return number

    def compare_set(self, key: str, expected: Data, desired: Data) -> bytes:
        value: bytes = self._change(Change.COMPARE_SET, key, _bytes(desired), expected=_bytes(expected)).value
        return value

    def append(self, key: str, value: Data) -> None:
        self._change(Change.APPEND, key, _bytes(value))

    def wait(self, keys: Sequence[str], timeout: timedelta | None = None) -> None:
        self._wait(keys, timeout)

    def check(self, keys: Sequence[str]) -> bool:
        return self._run(self._space.check([_name(key) for key in keys]))

    def multi_get(self, keys: Sequence[str]) -> list[bytes]:
        found = self._wait(keys, None)
        if changed_during(found):
            found = self._run(self._space.read([_name(key) for key in keys]))
        return [each.value or b"" for each in found]

    def multi_set(self, keys: Sequence[str], values: Sequence[Data]) -> None:
        self._run(self._set_all([(_name(key), _bytes(value)) for key, value in zip(keys, values, strict=True)]))

    def delete_key(self, key: str) -> bool:
        return bool(self._change(Change.DELETE, key).number)

    def num_keys(self) -> int:
        return len(self._run(self._space.names()))

    def barrier(self, key: str, world_size: int, timeout: timedelta | None = None) -> None:
        if self.add(key, 1) < world_size:
            self._within(lambda: self._space.count_to(_name(key), world_size), timeout, [key])

    def list_keys(self) -> list[str]:
        names = self._run(self._space.names())
        return [name[1:].decode(errors="surrogateescape") for name in names if name.startswith(b"/")]

    def queue_push(self, key: str, value: Data) -> None:
        self._change(Change.PUSH, key, _bytes(value))

    def queue_pop(self, key: str, block: bool = True) -> bytes:  # noqa: FBT001, FBT002  # torch's signature
        return self._within(lambda: self._pop(key, block=block), None, [key])

    def queue_len(self, key: str) -> int:
        return self._run(self._space.queue_length(_name(key)))

    def has_extended_api(self) -> bool:
        return True

    def clone(self) -> Store:
        return Store(self._access, self._namespace, shared=self._shared)

    deleteKey = delete_key  # noqa: N815  # the name that C++ code uses
    getNumKeys = num_keys  # noqa: N815  # as above

    # --- implementation

    def _run[R](self, work: Coroutine[Any, Any, R]) -> R:
        failure = self._resident.failure
        if failure is not None:
            work.close()
            raise dist.DistStoreError(f"the store of {self._namespace.job} is closed: {failure}")
        return self._resident.run(work)

    def _change(self, kind: Change.Kind, key: str, value: bytes = b"", **options: Any) -> Any:
        async def change() -> Any:
            return await self._space.result(self._space.write(kind, _name(key), value, **options))

        return self._run(change())

    async def _set_all(self, pairs: list[tuple[bytes, bytes]]) -> None:
        self._space.keep_together([name for name, _ in pairs], [value for _, value in pairs])
        written = [self._space.write(Change.SET, name, value) for name, value in pairs]
        for each in written:
            await self._space.result(each)

    async def _pop(self, key: str, *, block: bool) -> bytes:
        while True:
            popped = await self._space.pop(_name(key))
            if popped is not None:
                return popped.value
            if not block:
                raise _QUEUE_EMPTY("queue is empty")
            await self._space.wait([_name(key)])

    def _wait(self, keys: Sequence[str], timeout: timedelta | None) -> list[Found]:
        return self._within(lambda: self._space.wait([_name(key) for key in keys]), timeout, keys)

    def _within[R](self, work: Callable[[], Coroutine[Any, Any, R]], timeout: timedelta | None, keys: Sequence[str]) -> R:
        # The base class holds the timeout, because PrefixStore.set_timeout changes it there without calling a method of this class.
        limit = timeout if timeout is not None else self.timeout  # type: ignore[attr-defined, unused-ignore]  # torch's stubs lack it

        async def within() -> R:
            async with asyncio.timeout(limit.total_seconds()):
                return await work()

        try:
            return self._run(within())
        except TimeoutError:
            raise dist.DistStoreError(
                f"wait timeout after {limit / timedelta(milliseconds=1):g}ms, keys: {', '.join(keys)}"
            ) from None


def _opened(access: Access, namespace: Namespace, timeout: timedelta | None) -> Shared:
    seconds = math.inf if timeout is None else timeout.total_seconds()
    try:
        resident = Resident(
            lambda: with_client(access, lambda client: opened(client, namespace), timeout=seconds),
            f"keys of {namespace.job}, round {namespace.round}",
        )
    except RaftKVError as error:
        raise dist.DistNetworkError(str(error)) from error
    return Shared(resident.value, resident)


def _name(key: str) -> bytes:
    """Adds the slash that TCPStore's client puts before each key."""
    return b"/" + key.encode(errors="surrogateescape")


def _bytes(value: Data) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(value)
