"""A data directory belongs to one node of one cluster."""

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.identity import Identity, read_identity, save_identity

IDENTITY = Identity(0xC0FFEE, 2**64 - 1, "nœud-1")


@pytest.fixture
def claimed(engine: Engine) -> Engine:
    batch = Batch()
    save_identity(batch, IDENTITY)
    engine.write(batch, sync=True)
    return engine


def test_new_data_belongs_to_nobody(engine: Engine) -> None:
    assert read_identity(engine) is None


def test_saved_identity_is_read_back(claimed: Engine) -> None:
    assert read_identity(claimed) == IDENTITY


@pytest.mark.parametrize("row", [b"short", bytes(16) + b"\xff"])
def test_damaged_identity_is_refused(engine: Engine, row: bytes) -> None:
    batch = Batch()
    batch.put(Table.META, b"identity", row)
    engine.write(batch, sync=True)
    with pytest.raises(StorageError, match="identity is damaged"):
        read_identity(engine)
