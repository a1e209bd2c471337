"""The identity of the node that a data directory belongs to: written once, checked at every start.

A node that started on the data of another node or cluster could break the votes that the other one had granted.
"""

import struct
from collections.abc import Mapping
from typing import NamedTuple

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Batch, Engine, Reader, Table

_KEY = b"identity"
_DIRECTORY_IDS_KEY = b"directory_ids"
_ROW = struct.Struct(">QQ")


class Identity(NamedTuple):
    """The cluster and the member."""

    cluster_id: int
    node_id: int
    name: str


def read_identity(reader: Reader) -> Identity | None:
    """The identity in the data; None if the data is new."""
    row = reader.get(Table.META, _KEY)
    if row is None:
        return None
    if len(row) < _ROW.size:
        raise StorageError("the node's identity is damaged")
    cluster_id, node_id = _ROW.unpack_from(row)
    try:
        return Identity(cluster_id, node_id, row[_ROW.size :].decode())
    except UnicodeDecodeError as error:
        raise StorageError("the node's identity is damaged") from error


def save_identity(batch: Batch, identity: Identity) -> None:
    """Adds the identity to the batch that initializes new data. That batch must be synced."""
    batch.put(Table.META, _KEY, _ROW.pack(identity.cluster_id, identity.node_id) + identity.name.encode())


def read_directory_ids(reader: Reader) -> dict[int, int]:
    """The ids of the members' data directories (raftkv.server.peer.directory_ids); empty before the first start."""
    try:
        return dict(_ROW.iter_unpack(reader.get(Table.META, _DIRECTORY_IDS_KEY) or b""))
    except struct.error as error:
        raise StorageError("the ids of the data directories are damaged") from error


def write_directory_ids(engine: Engine, ids: Mapping[int, int]) -> None:
    """Replaces them. Returns when they are on disk."""
    batch = Batch()
    batch.put(Table.META, _DIRECTORY_IDS_KEY, b"".join(_ROW.pack(*pair) for pair in sorted(ids.items())))
    engine.write(batch, sync=True)
