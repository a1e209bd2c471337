"""The limit of a response changes neither the state nor a response that is within it."""

import random

import pytest

from raftkv.errors import AppliedResponseTooLargeError, ResponseTooLargeError
from raftkv.pb import rpc
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import request_ids
from raftkv.server.state.machine import no_response
from raftkv.server.state.mvcc import finish, ranges, response_data
from raftkv_chaos.rigs.requests import delete, get, put, txn
from tests.campaigns import campaign
from tests.server.state.commands import Machine, command

KEYS = [b"a", b"b", b"c", b"d", b"e", b"f"]


def random_operation(rng, revision, depth=0):
    key, kind = rng.choice(KEYS), rng.randrange(7)
    if kind < 2:
        return put(key, bytes(rng.choice([0, 10, 1000, 2000])), prev_kv=rng.random() < 0.5)
    if kind == 2:
        return delete(key, rng.choice([b"", b"", b"d"]), prev_kv=rng.random() < 0.5)
    if kind == 3 and depth < 2:
        return txn(*[random_operation(rng, revision, depth + 1) for _ in range(rng.randrange(3))])
    options = {"limit": rng.randrange(4), "sort_target": rng.randrange(5), "sort_order": rng.randrange(3)}
    options |= {"keys_only": rng.random() < 0.2, "revision": rng.choice([0, rng.randint(1, revision)])}
    return get(key, rng.choice([b"", b"z"]), min_mod_revision=rng.choice([0, 0, revision - 2]), **options)


def random_command(rng, revision):
    kind = rng.randrange(8)
    if kind == 0:
        return {"delete_range": rpc.DeleteRangeRequest(key=rng.choice(KEYS), range_end=b"f", prev_kv=True)}
    if kind < 3:
        value = bytes(rng.choice([0, 900]))
        changes = [Change(kind=rng.randrange(7), key=rng.choice(KEYS[:3]), value=value) for _ in range(8)]
        return {"update": UpdateRequest(changes=changes)}
    return {"txn": txn(*[random_operation(rng, revision) for _ in range(5)])}


def check_retry(machine, entry, first):
    machine.machine.applied_index -= 1
    again = machine.apply_entry(entry)
    if again.error is None:
        assert again.response == first
    else:
        assert (again.error.revision, again.error.succeeded) == (first.header.revision, getattr(first, "succeeded", True))


@pytest.mark.parametrize("seed", range(campaign(1, 10)))
def test_members_with_any_limit_have_the_same_rows_and_responses(seed, monkeypatch):
    monkeypatch.setattr(response_data, "MAX_UNMEASURED_BYTES", 100)
    monkeypatch.setattr(request_ids, "MAX_UPDATE_RESPONSE_BYTES", 2000)
    monkeypatch.setattr(ranges, "SMALL_ROW_BYTES", 500)
    rng = random.Random(seed)
    whole, limited, silent = Machine(), Machine(), Machine()
    silent.machine.store.needs_previous = False
    refused = in_pieces = 0
    for index in range(1, 200):
        request_id = rng.choice([None, (b"client", index)])
        entry = Entry(
            index, 1, EntryKind.NORMAL, command(request_id=request_id, **random_command(rng, whole.machine.store.revision))
        )
        expected = whole.apply_entry(entry)
        result = finish(limited.machine.apply(entry, lambda *_: 5000))
        finish(silent.machine.apply(entry, no_response))
        assert result.events == expected.events
        assert result.error is None or result.error.executed is bool(result.events)
        if request_id is not None and expected.error is None:
            check_retry(whole, entry, expected.build_response())
        if isinstance(result.error, AppliedResponseTooLargeError | ResponseTooLargeError):
            assert expected.response.ByteSize() > 5000
            assert isinstance(result.error, AppliedResponseTooLargeError) == bool(expected.events)
            refused += 1
        else:
            assert result.build_response() == expected.build_response()
            in_pieces += bool(result.pieces)
        assert whole.rows() == limited.rows() == silent.rows()
    assert refused
    assert in_pieces


@pytest.mark.parametrize(
    "body",
    [
        {"delete_range": delete(b"k", b"l")},
        {"txn": txn(delete(b"k", b"l"), put(b"z"))},
        {"lease_revoke": rpc.LeaseRevokeRequest(ID=7)},
    ],
)
def test_a_watcher_that_arrives_during_a_long_delete_gets_the_previous_values(body):
    machine = Machine()
    machine.apply(lease_grant=rpc.LeaseGrantRequest(ID=7, TTL=60))
    for number in range(600):
        machine.apply(put=put(b"k%03d" % number, b"value", lease=7))
    machine.machine.store.needs_previous = False
    steps = machine.machine.apply(Entry(602, 3, EntryKind.NORMAL, command(**body)))
    machine.machine.store.needs_previous = True
    assert [event.prev_kv.value for event in finish(steps).events[:600]] == [b"value"] * 600
