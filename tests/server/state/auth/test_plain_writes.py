"""With users and quotas, plain writes have the same effect with and without protobuf."""

from collections import Counter
from random import Random

import pytest

from raftkv.pb.auth import Permission
from raftkv.pb.rpc import Compare
from raftkv.server.encoding.command import parse_head
from raftkv.server.state.auth.store import AuthInfo
from raftkv_chaos.rigs.requests import delete, get, put, txn
from tests.campaigns import campaign
from tests.server.state.auth.making import ROOT, cluster_of_three_users, grant
from tests.server.state.commands import command

KEYS = [b"k1", b"k2", b"k3", b"l1", b"l2", b"read", b"write", b"other"]


def prepared():
    machine = cluster_of_three_users()
    machine.role("half", grant(Permission.READ, b"read"), grant(Permission.WRITE, b"write"))
    machine.user("zoë", "rw", "half")
    machine.must(machine.as_(ROOT), lease_grant={"ID": 1, "TTL": 60})
    machine.must(machine.as_(ROOT), set_quota={"quota": {"prefix": b"k", "role": "rw", "max_keys": 2, "max_bytes": 6000}})
    return machine


def random_body(rng):
    def write():
        return put(rng.choice(KEYS), bytes(rng.choice([0, 9, 300, 5000])), lease=rng.choice([0, 0, 0, 1, 1, 2]))

    def operation():
        return rng.choice([write(), get(rng.choice(KEYS)), delete(rng.choice(KEYS))])

    swap = txn(operation(), compare=[Compare(key=rng.choice(KEYS), version=0)], failure=[operation()])
    return rng.choice([{"put": write()}, {"txn": swap}, {"txn": swap}, {"txn": txn(*map(put, rng.sample(KEYS, 2)))}])


@pytest.mark.parametrize("seed", range(campaign(1, 20)))
def test_results_and_rows_are_those_of_the_general_path(seed):
    rng, plain, general, seen = Random(seed), prepared(), prepared(), Counter()
    for number in range(1, 1000):
        user = rng.choice(["zoë"] * 8 + [ROOT, ROOT, "nobody", "unknown", ""])
        auth_info = AuthInfo(user, plain.machine.auth.revision - (rng.random() < 0.05))
        request_id, body = rng.choice([None, (b"client", number + rng.randrange(2))]), random_body(rng)
        result, expected = plain.do(auth_info, request_id, **body), general.do(auth_info, request_id, trace=b"t", **body)
        assert (result.build_response(), repr(result.error)) == (expected.build_response(), repr(expected.error))
        assert list(result.events) == list(expected.events)
        assert not expected.plain_revision
        seen["plain" if result.plain_revision else type(result.error).__name__] += 1
        if number % 111 == 0:
            assert plain.rows() == general.rows()
    assert plain.machine.quotas.refused == general.machine.quotas.refused
    assert seen.keys() >= {"plain", "QuotaExceededError", "PermissionDeniedError", "AuthOldRevisionError"}


def test_a_user_that_is_not_text_is_left_to_protobuf():
    assert parse_head(command(user="name", put=put(b"k")).replace(b"name", b"\xed\xa0\x80x")) is None
