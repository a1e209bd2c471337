"""A row without its owner is found, although the memory agrees with it."""

import pytest

from raftkv.pb.auth import User
from raftkv.pb.kv import KeyValue
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.layout import CREATE, METADATA_ROW, StoreMetadata, encode_revision, version_prefix
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.sim.checks.owners import check_owners
from raftkv_chaos.sim.checks.violation import ViolationError

ID = (7).to_bytes(8)
COMPACTED = (Table.STATE, METADATA_ROW, StoreMetadata(9, 5, 0, 5).encode())


def version(revision, value):
    return Table.HISTORY, version_prefix(b"a") + encode_revision(revision, 0), value


def live(key, lease=0):
    return Table.LIVE, key, KeyValue(key=key, create_revision=2, mod_revision=2, version=1, lease=lease).SerializeToString()


def check(rows):
    state = Overlay(MemoryEngine())
    for row in rows:
        state.put(*row)
    machine = StateMachine(state)
    finish(machine.load())
    check_owners(machine)


ORPHANS = {
    "version 4 of b'a' outlives": [COMPACTED, version(5, b"new"), version(4, b"old")],
    "version 3 of b'a' outlives": [COMPACTED, version(3, b"")],
    "outlives its version": [(Table.REVISIONS, encode_revision(2, 0), CREATE + b"a")],
    "outlives lease 7": [live(b"a", 7)],
    "outlives the key": [(Table.LEASES, ID, bytes(16)), (Table.LEASE_KEYS, ID + b"a", b"")],
    "outlives the window": [(Table.REQUESTS, b"c" + sequence.to_bytes(8), bytes(9)) for sequence in (129, 2, 1)],
    "outlives the role": [(Table.AUTH, b"user/u", User(name=b"u", roles=["r"]).SerializeToString())],
    "outlives its quotas": [(Table.STATE, b"quota_use/a", bytes(16))],
    "outlives its removal": [(Table.STATE, b"removed/" + ID, b""), (Table.MEMBERS, ID, b"")],
    "outlives its row": [live(b"/raftkv/rendezvous/j/job")],
    "outlives its job": [live(b"/raftkv/rendezvous/j/discarded")],
}
"""The last row of each has no owner."""


@pytest.mark.parametrize("text", ORPHANS)
def test_a_row_without_its_owner_is_named(text):
    check(ORPHANS[text][:-1])
    with pytest.raises(ViolationError, match=text):
        check(ORPHANS[text])
