"""A program that calls random public methods of the real client, and of whatever they return, with arguments drawn by name.

A call may be rejected, time out or be cancelled. Any other error is a violation, also in the client's background tasks. Methods come from
the classes, so a new one is called without a change here, unless it needs an argument that ARGUMENTS lacks.
"""

import asyncio
import inspect
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import cache
from math import nan
from traceback import walk_tb
from typing import Any

from raftkv.client.jobs.settings import SETTINGS, job_settings
from raftkv.errors import RaftKVError
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.clients.requests import KEYS, USUAL
from raftkv_chaos.sim.machine.process import CLUSTER_NAME

_BY_NAMES: dict[str, Sequence[Any]] = {
    "name role": ("x", "x", "y", b"x"),
    "key range_end": (*KEYS[:5], "x/1", "a/2"),
    "value expected data reason location": ("7", b"text"),
    "timeout delay retry_delay interval cool_down disconnect_grace": (0, 0.05, 0.3, 1),
    "ttl count limit max_attempts lease lease_id revision start_revision amount priority step max_staleness_ms": (1, 2),
    "blocking from_key prev_kv keys_only count_only serializable": (True, False),
    "puts deletes keep_last_good revoke fatal reopen": (True, False),
    "callback listener work on_lost on_started_leading on_stopped_leading": (lambda *_: None, lambda *_: asyncio.sleep(0.2)),
    "endpoint": ("n1", "n2", "n3", CLUSTER_NAME, "n1:0"),
    "prefix": ("a/", "x/"),
    "order": ("ascend", "descend"),
    "sort_by": ("key", "create", "value"),
    "access": ("read", "readwrite"),
    "defaults": ({"x": 1}, {"y": "text"}),
    "settings": ("0", "2", "100ms", "true", "stable"),
}
ARGUMENTS = {name: USUAL[name] for name in ("job", "node", "password")}
ARGUMENTS |= {name: values for names, values in _BY_NAMES.items() for name in names.split()}
ODD = (None, -1, 0, 0.5, 2**64, nan, True, "", "2", "\ud800", b"\xff", bytearray(b"x"), ["x"])
ODD_SHARE = 0.04
NOT_CALLED = frozenset({"auth_enable", "job", "preemption", "store", "on_lease_not_found"})
"""They lock out the other clients, read the environment, handle signals, or are meant for the client's own use."""
FAVOURITES = ("lock", "semaphore", "read_write_lock", "election", "elector", "queue", "party", "lease", "watch", "rendezvous")
"""Their results have many methods and states."""
MAX_DEPTH = 4


class Explorer(Program):
    """Gives up each call after a while, and ends its process with whatever is still open or held."""

    kind = "explorer"

    def credentials(self) -> dict[str, Any]:
        return self.rng.choice(({}, {"user": "root", "password": "secret"}))

    async def main(self) -> None:
        for _ in range(self.rng.randrange(30)):
            await asyncio.sleep(self.rng.uniform(0.0, 0.1))
            with suppress(TimeoutError):
                async with asyncio.timeout(self.rng.choice((0.005, 0.1, 0.5, 0.5, 2.0)) if self.busy else 0):
                    await self._call(self.client, 0)

    async def _call(self, target: Any, depth: int) -> None:
        rng = self.rng
        await asyncio.sleep(rng.choice((0.0, 0.05)))
        methods = _methods(target.__class__)
        name = rng.choice(FAVOURITES if not depth and rng.random() < 0.5 else list(methods))
        given = {
            each.name: rng.choice(ARGUMENTS[each.name]) for each in methods[name] if _is_required(each) or rng.random() < 0.3
        }
        if "prefix" in given and "key" in given:
            given["prefix"] = True
        odd = {each: rng.choice(ODD) for each in given if rng.random() < ODD_SHARE and each != "settings"}
        try:
            repr(target)
            if "settings" in given:
                given["settings"] = job_settings(1, rng.randint(1, 2), {rng.choice(list(SETTINGS)): given["settings"]})
            result = getattr(target, name)
            await self._use(result(**given | odd) if inspect.ismethod(result) else result, depth + 1)
        except Exception as error:  # noqa: BLE001 (it fails the run)
            if not _is_rejection(error, target, odd=bool(odd)):
                text = f"{type(target).__name__}.{name}({given | odd}) raises {error!r}"
                self.cluster.report(ViolationError("client", text))

    async def _use(self, result: Any, depth: int) -> None:
        if inspect.iscoroutine(result):
            result = await result
        if isinstance(result, AsyncGenerator):
            async with aclosing(result):
                async for _ in result:
                    if self.rng.random() < 0.4:
                        break
        elif hasattr(result, "__aenter__") and self.rng.random() < 0.6:
            async with result as entered:
                await self._explore(entered, depth)
        else:
            await self._explore(result, depth)

    async def _explore(self, target: Any, depth: int) -> None:
        """Calls some methods, at the same time or in turn."""
        for _ in range(self.rng.randrange(5) if depth < MAX_DEPTH and _methods(target.__class__) else 0):
            async with asyncio.TaskGroup() as calls:
                for _ in range(self.rng.choice((1, 1, 2))):
                    calls.create_task(self._call(target, depth))


@cache
def _methods(kind: type) -> dict[str, list[inspect.Parameter]]:
    """Returns the client's public methods and properties of a class, each with the parameters that can be drawn."""
    methods = {}
    for name, member in inspect.getmembers(kind):
        function = member.fget if isinstance(member, property) else member
        if name[0] == "_" or name in NOT_CALLED or not inspect.isfunction(function):
            continue
        parameters = list(inspect.signature(function).parameters.values())[1:]
        can_be_called = all(each.name in ARGUMENTS for each in parameters if _is_required(each))
        if can_be_called and function.__module__.startswith(("raftkv.client", "raftkv.recipes")):
            methods[name] = [each for each in parameters if each.name in ARGUMENTS]
    return methods


def _is_required(parameter: inspect.Parameter) -> bool:
    return parameter.default is parameter.empty and parameter.kind is not parameter.VAR_POSITIONAL


def _is_rejection(error: Exception, target: object, *, odd: bool) -> bool:
    """A plain RuntimeError is how the client rejects a call at the wrong time, such as a second `open`."""
    if isinstance(error, TypeError | ValueError | OverflowError) and odd:
        return True
    if isinstance(error, KeyError):
        return isinstance(target, Mapping)
    *_, (raised_in, _) = walk_tb(error.__traceback__)
    is_own = type(error) is RuntimeError and raised_in.f_globals["__name__"].startswith("raftkv.")
    return is_own or isinstance(error, RaftKVError | TimeoutError)
