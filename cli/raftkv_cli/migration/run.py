"""Runs a migration: copy, follow, cut over, compare."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import NamedTuple

import click

from raftkv.client import Client, Watch
from raftkv.errors import CompactedError, RequestError
from raftkv.pb import rpc
from raftkv_cli.migration import MARKER
from raftkv_cli.migration.leases import LeaseMirror
from raftkv_cli.migration.plan import KeyChange, KeyRevisions, by_revision, put_order
from raftkv_cli.migration.source import PAGE_KEYS, TOO_MUCH, SourceCluster
from raftkv_cli.migration.target import TargetCluster

STEPS_AT_ONCE = 256
"""Number of revisions whose values are read at once while copying."""

Report = Callable[[str, int, int], None]
"""Called with the current phase, the progress and the total."""


class MigrationResult(NamedTuple):
    """The result of a migration."""

    keys: int
    source_revision: int
    target_revision: int
    leases: int


class Migration:
    """One run, which continues an interrupted one."""

    def __init__(self, source: Client, target: Client, report: Report) -> None:
        self._source = SourceCluster(source)
        self._leases = LeaseMirror(source, target)
        self._target = TargetCluster(target, self._leases)
        self._report = report
        self._moved = asyncio.Event()
        """Set after changes of the old cluster were applied."""

    async def begin(self, source: rpc.ResponseHeader) -> None:
        """Claims the new cluster, before `run`. Raises click.ClickException if it has other data."""
        await self._target.begin(source)

    async def run(self, cut_over: asyncio.Event, following: Callable[[int], None]) -> MigrationResult:
        """Copies, follows until `cut_over`, and compares. `following` is called once, with the number of keys copied."""
        async with asyncio.TaskGroup() as tasks:
            leases = tasks.create_task(self._leases.keep())
            with suppress(CompactedError):  # the next steps report it, if they need that revision
                await self._rewind_to_expired_keys()
            copied = await self._copy()
            following(copied)
            revision = await self._follow(cut_over)
            leases.cancel()
        await self._leases.renew(everything=True)
        keys = await self._compare(revision)
        await self._check_writers_stopped(revision)
        await self._target.end()
        end = await SourceCluster(self._target.client).now()
        return MigrationResult(keys, revision, end.revision, self._leases.count)

    async def _rewind_to_expired_keys(self) -> None:
        """Copies of leases expire during an interruption, with their keys. Putting only those again would move a lock's holder
        behind its waiters, so the copy goes back to the creation of the first expired key.
        """
        progress = self._target.progress
        if not progress.at:
            return
        await self._leases.compare()
        await self._leases.renew(everything=True)
        snapshot = max(progress.snapshot, progress.at)
        keys = await self._source.keys(snapshot)
        present = {each.key for each in await SourceCluster(self._target.client).keys(0)}
        missing = [each for each in keys if each.key not in present and each.create_revision <= progress.at]
        first = await self._first_with_lease(missing, snapshot)  # a client has deleted the others, which the comparison reports
        if first is not None:
            later = [each.key for each in keys if each.create_revision >= first and each.key in present]
            await self._target.rewind(later, snapshot=snapshot, at=first - 1)

    async def _first_with_lease(self, keys: list[KeyRevisions], revision: int) -> int | None:
        """The lowest create revision of those keys that have a lease."""
        for each in sorted(keys, key=lambda each: each.create_revision):
            values = await self._source.values([each.key], revision)
            if values[each.key].lease:
                return each.create_revision
        return None

    async def _copy(self) -> int:
        """Copies the keys as of the snapshot revision; returns their number."""
        snapshot = self._target.progress.snapshot
        if self._target.progress.at >= snapshot:
            return 0
        keys = await self._source.keys(snapshot)
        todo = list(put_order(keys, self._target.progress.at))
        for first in range(0, len(todo), STEPS_AT_ONCE):
            some = todo[first : first + STEPS_AT_ONCE]
            values = await self._source.values([key for step in some for key in step.keys], snapshot)
            for step in some:
                await self._target.apply(step.revision, [KeyChange(key, values[key]) for key in step.keys])
            self._report("copied", first + len(some), len(todo))
        await self._target.apply(snapshot, [])
        return len(keys)

    async def _follow(self, cut_over: asyncio.Event) -> int:
        """Applies changes of the old cluster until the cut-over is complete; returns the last revision of the old cluster."""
        watch = self._source.client.watch(b"\0", from_key=True, start_revision=self._target.progress.at + 1)
        async with watch, asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(self._apply_all(watch))
            await _first_of(cut_over, reader)
            last = (await self._source.now()).revision
            while self._target.progress.at < last:  # every revision has events
                self._moved.clear()
                await _first_of(self._moved, reader)
            reader.cancel()
        return last

    async def _apply_all(self, watch: Watch) -> None:
        async for revision, events, _ in watch:
            for step, changes in by_revision(events):
                await self._target.apply(step, changes)
            self._moved.set()
            self._report("followed to revision", revision, revision)

    async def _compare(self, revision: int) -> int:
        """Reads both clusters again and compares them; returns the number of keys. Raises click.ClickException if they differ."""
        count, limit = 0, PAGE_KEYS // 10
        first = b"\0"
        while True:
            try:
                old = await self._source.client.range(first, from_key=True, revision=revision, limit=limit)
                last = old.kvs[-1].key if old.more else b""
                new = await self._target.client.range(first, last + b"\0" if last else None, from_key=not last)
            except RequestError as error:
                if error.code not in TOO_MUCH or not (limit := limit // 2):
                    raise
                continue
            here = {one.key: one.value for one in new.kvs if one.key != MARKER}
            there = {one.key: one.value for one in old.kvs}
            if here != there:
                key = min(key for key in here.keys() | there.keys() if here.get(key) != there.get(key))
                raise click.ClickException(
                    f"the clusters differ at key {key!r}: a client still writes to the old cluster or to the new one. Stop it, undo "
                    "its writes to the new one, and run this command again"
                )
            count += len(there)
            if not last:
                return count
            first = last + b"\0"

    async def _check_writers_stopped(self, revision: int) -> None:
        """Raises click.ClickException for a put after `revision`. Deletions are expected, because leases of the writers expire."""
        if (await self._source.now()).revision == revision:
            return
        late = await self._source.client.range(
            b"\0", from_key=True, min_mod_revision=revision + 1, limit=1, keys_only=True, timeout=inf
        )
        if late.kvs:
            raise click.ClickException(
                f"the clusters differ at key {late.kvs[0].key!r}: a client still writes to the old cluster. Stop it, and run this "
                "command again"
            )


async def _first_of(event: asyncio.Event, task: "asyncio.Task[None]") -> None:
    """Waits for the event. Raises if the task ends first."""
    async with asyncio.TaskGroup() as tasks:
        waiter = tasks.create_task(event.wait())
        await asyncio.wait([waiter, task], return_when=asyncio.FIRST_COMPLETED)
        waiter.cancel()
    with suppress(asyncio.CancelledError):
        if task.done():
            task.result()
