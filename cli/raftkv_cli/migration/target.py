"""Writes to the new cluster, with the progress marker in each transaction."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import NamedTuple, Self

import click

from raftkv.client import Client
from raftkv.client.request import Delete, Get, ModRevision, Put, Value, Version
from raftkv.pb import kv, rpc
from raftkv_cli.migration import MARKER
from raftkv_cli.migration.leases import LeaseMirror
from raftkv_cli.migration.plan import KeyChange, KeyRevisions, split_changes


@dataclass(frozen=True, slots=True)
class MigrationProgress:
    """Progress of a migration, as stored under MARKER."""

    source: str
    """Id of the old cluster."""
    snapshot: int
    """Revision of the snapshot that is copied."""
    at: int = 0
    """All changes up to this revision are applied."""

    def encode(self) -> bytes:
        """Returns the value of MARKER."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Parses the value of MARKER."""
        return cls(**json.loads(value))


def changed_by_client(key: bytes) -> click.ClickException:
    """The error for a write to the new cluster that copying the key would revert."""
    return click.ClickException(
        f"the clusters differ at key {key!r}: a client has changed it in the new cluster, and copying it would revert that. Stop "
        "the client, undo its writes or repeat them in the old cluster, and run this command again"
    )


class _Guard(NamedTuple):
    """A key of the new cluster as the migration has last read or written it; by default, it does not exist."""

    mod_revision: int = 0
    lease: int = 0

    def compare(self, key: bytes) -> rpc.Compare:
        """Also succeeds if the key has expired."""
        return ModRevision(key) < self.mod_revision + 1 if self.lease else ModRevision(key) == self.mod_revision

    def holds(self, found: Sequence[kv.KeyValue]) -> bool:
        """The result of `compare`, from a read of the key."""
        return found[0].mod_revision == self.mod_revision if found else bool(self.lease) or not self.mod_revision


class TargetCluster:
    """Writes to the new cluster."""

    def __init__(self, client: Client, leases: LeaseMirror) -> None:
        self.client = client
        self._leases = leases
        self._progress: MigrationProgress
        self._guards: dict[bytes, _Guard] = {}

    @property
    def progress(self) -> MigrationProgress:
        """The progress of the migration."""
        return self._progress

    async def begin(self, source: rpc.ResponseHeader) -> None:
        """Continues a migration from this source, or starts one in an empty cluster."""
        name = f"{source.cluster_id:x}"
        marker = await self.client.get(MARKER)
        if marker is not None:
            self._progress = MigrationProgress.decode(marker.value)
            if self._progress.source != name:
                raise click.ClickException(f"the new cluster is being filled from cluster {self._progress.source}, not {name}")
            return
        if (await self.client.range(b"\0", from_key=True, limit=1, keys_only=True)).kvs:
            raise click.ClickException(
                "the new cluster has keys; a migration needs an empty one. Nothing was changed. "
                "After a cut-over, set passwords with: raftkv user passwd NAME"
            )
        self._progress = MigrationProgress(name, source.revision)
        done = await self.client.txn([Version(MARKER) == 0], [Put(MARKER, self._progress.encode())])
        self._check(done)

    async def apply(self, revision: int, changes: Sequence[KeyChange]) -> None:
        """Applies the changes of one revision of the old cluster, in one transaction if they fit, and updates the marker."""
        await self._write(changes, replace(self._progress, at=revision))

    def guard(self, keys: Sequence[bytes], found: Mapping[bytes, kv.KeyValue]) -> None:
        """Makes writes to these keys fail if a client has changed them. `found` has those that exist."""
        for key in keys:
            self._guards[key] = _Guard(found[key].mod_revision, found[key].lease) if key in found else _Guard()

    def drop_guards(self) -> None:
        """Ends the effect of `guard`."""
        self._guards.clear()

    async def rewind(self, keys: Sequence[KeyRevisions], *, snapshot: int, at: int) -> None:
        """Deletes the keys, the newest first, so that they are copied again. Each transaction sets the marker back before its keys,
        so the next run does not mistake them for a client's deletions.
        """
        created = {each.key: each.create_revision for each in keys}
        changes = [KeyChange(key, None) for key in sorted(created, key=created.__getitem__, reverse=True)]
        for piece in split_changes(changes, guarded=True):
            before = min(self._progress.at, created[piece[-1].key] - 1)
            await self._write(piece, replace(self._progress, snapshot=snapshot, at=before))
        await self._write([], replace(self._progress, snapshot=snapshot, at=at))

    async def _write(self, changes: Sequence[KeyChange], after: MigrationProgress) -> None:
        pieces = list(split_changes(changes, guarded=bool(self._guards))) or [[]]
        for number, piece in enumerate(pieces, 1):
            await self._commit(piece, [Put(MARKER, after.encode())] if number == len(pieces) else [])
        self._progress = after

    async def _commit(self, changes: Sequence[KeyChange], more: Sequence[rpc.RequestOp]) -> None:
        """One transaction. Raises click.ClickException if the marker or a guarded key has changed."""
        guarded = [change for change in changes if change.key in self._guards]
        marker = self._progress.encode()
        compares = [Value(MARKER) == marker, *(self._guards[key].compare(key) for key, _ in guarded)]
        operations = [await self._operation(change) for change in changes]
        done = await self.client.txn(compares, [*operations, *more], [Get(MARKER)])
        if not done.succeeded and [one.value for one in done.responses[0].response_range.kvs] == [marker]:
            for key, _ in guarded:
                if not self._guards[key].holds((await self.client.range(key, keys_only=True)).kvs):
                    raise changed_by_client(key)
        self._check(done)
        for key, written in guarded:
            self._guards[key] = _Guard() if written is None else _Guard(done.header.revision, written.lease)

    async def end(self) -> None:
        """Deletes the marker."""
        await self.client.delete(MARKER)

    async def _operation(self, change: KeyChange) -> rpc.RequestOp:
        if change.kv is None:
            return Delete(change.key)
        lease = await self._leases.grant(change.kv.lease) if change.kv.lease else 0
        return Put(change.key, change.kv.value, lease=lease)

    @staticmethod
    def _check(done: rpc.TxnResponse) -> None:
        if not done.succeeded:
            raise click.ClickException("another migration writes to this cluster")
