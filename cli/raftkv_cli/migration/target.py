"""Writes to the new cluster, with the progress marker in each transaction."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Self

import click

from raftkv.client import Client
from raftkv.client.request import Delete, Put, Value, Version
from raftkv.pb import rpc
from raftkv_cli.migration import MARKER
from raftkv_cli.migration.leases import LeaseMirror
from raftkv_cli.migration.plan import KeyChange, split_changes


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


class TargetCluster:
    """Writes to the new cluster."""

    def __init__(self, client: Client, leases: LeaseMirror) -> None:
        self.client = client
        self._leases = leases
        self._progress: MigrationProgress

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

    async def rewind(self, keys: Sequence[bytes], *, snapshot: int, at: int) -> None:
        """Deletes the keys, and then sets the marker back, so that they are copied again."""
        await self._write([KeyChange(key, None) for key in keys], replace(self._progress, snapshot=snapshot, at=at))

    async def _write(self, changes: Sequence[KeyChange], after: MigrationProgress) -> None:
        known = self._progress
        pieces = list(split_changes(changes)) or [[]]
        for number, piece in enumerate(pieces, 1):
            operations = [await self._operation(change) for change in piece]
            if number == len(pieces):
                operations.append(Put(MARKER, after.encode()))
            self._check(await self.client.txn([Value(MARKER) == known.encode()], operations))
        self._progress = after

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
