"""Commits that are prepared in slices, and the ordered keys of large leases, against the direct ways."""

from random import Random

import pytest

from raftkv.pb.auth import Permission
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import ApplyResult
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.write_txn import WriteTxn
from raftkv_chaos.rigs.requests import delete, get, put, txn
from raftkv_chaos.sim.checks.memory import differences
from raftkv_chaos.sim.thresholds import lowered
from tests.campaigns import campaign
from tests.server.state.auth.making import permissions_of
from tests.server.state.commands import Machine, command

KEYS = [b"%02d" % number for number in range(30)]
SMALL = {
    "state.mvcc.large_commit.MAX_DIRECT_CHANGES": 1,
    "state.mvcc.sliced_work.SLICE_ROWS": 2,
    "state.mvcc.index.CHUNK": 2,
    "state.lease.lessor.MAX_UNORDERED_KEYS": 2,
}


def random_body(rng):
    lease = rng.randrange(1, 3)
    puts = [put(key, b"v", lease=rng.choice([0, lease, lease])) for key in rng.sample(KEYS[5:], 8)]
    return rng.choice(
        [
            *[{"lease_grant": {"ID": lease, "TTL": 9}}, {"txn": txn(*puts)}] * 4,
            {"txn": txn(*[put(key) for key in KEYS[:5]], get(b"0", b"9"))},
            {"txn": txn(delete(KEYS[0], KEYS[5]), *puts)},
            {"delete_range": delete(*sorted(rng.sample(KEYS, 2)), prev_kv=True)},
            {"lease_revoke": {"ID": lease}},
            {"expire_leases": {"term": 3, "ids": [2, 1]}},
            {"set_quota": {"quota": {"prefix": b"1", "max_keys": 7}}},
        ]
    )


def visible(machine):
    store, lessor = machine.machine.store, machine.machine.lessor
    return store.revision, store.first_keys(b"", None, 99), dict(lessor.by_key), lessor.keys(1), machine.state.pending_rows


@pytest.mark.parametrize("seed", range(campaign(2, 50)))
def test_a_prepared_commit_is_invisible_until_it_has_the_effect_of_a_direct_one(seed):
    rng, direct, sliced = Random(seed), Machine(), Machine()
    for index in range(1, 100):
        entry = Entry(index, 3, EntryKind.NORMAL, command(**random_body(rng)))
        expected, before = direct.apply_entry(entry), visible(sliced)
        with lowered(SMALL):
            result = sliced.machine.apply(entry)
            while not isinstance(result, ApplyResult):
                assert visible(sliced) == before
                try:
                    next(result)
                except StopIteration as end:
                    result = end.value
            assert (result.build_response(), list(result.events)) == (expected.build_response(), list(expected.events))
            if index % 3 == 0:
                assert sliced.rows() == direct.rows()
                assert not list(differences("machine", sliced.machine, sliced.restarted().machine, set()))


@pytest.mark.interpreted
def test_no_slice_of_a_large_deletion_adds_rows_to_several_tables(monkeypatch):
    """The dicts of the tables have equal lengths, so they would also grow in the same slice."""
    machine, tables = Machine(), []
    machine.apply(txn=txn(*map(put, KEYS)))
    for name in ("_stage", "history_rows", "revision_rows"):
        method = getattr(WriteTxn, name)
        monkeypatch.setattr(WriteTxn, name, lambda *each, method=method: tables.append(method) or method(*each))
    with lowered(SMALL):
        slices = []
        for _ in machine.machine.store.delete_groups([KEYS]):
            slices.append(set(tables))
            tables.clear()
    assert not tables
    assert max(map(len, slices)) == 1
    assert len(set().union(*slices)) == 3


def test_ordered_keys_need_the_same_permissions_as_each_of_them():
    rng, results = Random(1), set()
    for _ in range(500):
        firsts, keys = rng.sample(KEYS, 4), sorted(rng.sample(KEYS, 3))
        grants = [Permission(permType=Permission.WRITE, key=key, range_end=rng.choice([b"", b"\0", *KEYS])) for key in firsts]
        permissions, ordered = permissions_of(grants), LiveKeyIndex()
        ordered.extend(keys, [0] * 3)
        results.add((permissions.may_write_all(ordered), all(map(permissions.may_write, keys))))
    assert results == {(True, True), (False, False)}
