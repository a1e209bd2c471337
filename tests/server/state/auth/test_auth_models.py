"""Random permissions, tokens and changes of users are compared with plain models, over so few values that they meet at every bound."""

import asyncio
import hashlib
import re
import threading
from itertools import product
from random import Random

import pytest

from raftkv._runtime.clock import ManualClock
from raftkv.errors import InvalidAuthTokenError, TooManyRequestsError
from raftkv.pb.auth import Permission
from raftkv.server.state.auth import passwords
from raftkv.server.state.auth.tokens import SimpleTokenProvider, TokenNotAppliedError, token_digest
from raftkv.server.storage.engine import Table
from raftkv_chaos.sim.checks.memory import differences
from tests.campaigns import campaign
from tests.server.state.auth.making import ROOT, AuthMachine, grant, permissions_of

RELEASED = "c03871f136331eed3eda74ad337fc1bc1df5bc7d1a0f91b82e03a979361bd8bd"
"""The digest after 892d42ce has applied the entries of `random_changes`."""
BOUNDS = (b"a", b"a\0", b"b", b"c", b"d", b"e", b"f")
KEYS = (*BOUNDS, *(bound + b"x" for bound in BOUNDS))
RANGES = {
    (first, end): {key for key in KEYS if (first <= key and (end == b"\0" or key < end) if end else key == first)}
    for first, end in product(BOUNDS, (b"", b"\0", *BOUNDS))
}
"""The keys in each range, of those at and between the bounds."""


def test_a_range_is_allowed_if_each_of_its_keys_has_a_permission():
    rng = Random(0)
    for _ in range(campaign(500, 10_000)):
        grants = [grant(rng.randrange(3), *each) for each in rng.sample(list(RANGES), rng.randrange(10))]
        merged = permissions_of(grants)
        for allows, other_kind in ((merged.may_read, Permission.WRITE), (merged.may_write, Permission.READ)):
            allowed = {key for each in grants if each.permType != other_kind for key in RANGES[each.key, each.range_end]}
            expected = [each for each, keys in RANGES.items() if keys and keys <= allowed]
            assert [each for each in RANGES if allows(*each)] == expected, grants


def test_a_token_is_valid_until_it_is_revoked_unused_for_its_ttl_or_the_least_recently_used():
    rng, clock, ttl_s, most = Random(0), ManualClock(), 3, 3
    provider, valid, issued = SimpleTokenProvider(clock.now, ttl_s, most), {}, []
    for index in range(1, campaign(3000, 50_000)):
        clock.advance(rng.choice((0, 0, 1)))
        valid = {token: (user, at) for token, (user, at) in list(valid.items())[-most:] if clock.now() - at <= ttl_s}
        user = rng.choice("ab")
        if not issued or rng.random() < 0.25:
            issued.append((f"{index:016}", index))
            provider.issue(token_digest(issued[-1][0]), index, user)
            valid[f"{index:016}.{index}"] = user, clock.now()
        elif rng.random() < 0.05:
            provider.revoke(user)
            valid = {token: use for token, use in valid.items() if use[0] != user}
        else:
            letters, number = rng.choice(issued[-5:])
            letters = rng.choice((*[letters] * 8, letters[1:], letters + "x"))
            number = rng.choice((*[number] * 8, 0, index, index + 1, 10**19 - 1, 10**19))
            token, expected = f"{letters}.{number}", InvalidAuthTokenError
            if token in valid:
                expected = valid.pop(token)[0]
                valid[token] = expected, clock.now()
            elif number > index and re.fullmatch(r"\w{16}\.\d{1,19}", token):
                expected = TokenNotAppliedError
            assert user_or_error(provider, token, index) == expected, token


def user_or_error(provider, token, applied):
    try:
        return provider.auth_info(token, revision=1, applied=applied).user
    except InvalidAuthTokenError as error:
        return type(error)


async def test_the_queue_of_passwords_has_the_same_room_after_each_burst(monkeypatch):
    monkeypatch.setattr(passwords, "MAX_WAITING", 3)
    hasher = passwords.PasswordHasher(4)
    try:
        for burst in (5, 1, 3, 4):
            all_arrived = threading.Event()
            hasher._thread.submit(all_arrived.wait)  # a hash that ends during the burst would make room
            calls = asyncio.gather(*(hasher.matches("x", b"") for _ in range(burst)), return_exceptions=True)
            asyncio.get_running_loop().call_soon(all_arrived.set)
            results = await calls
            assert sum(isinstance(each, TooManyRequestsError) for each in results) == max(0, burst - 3)
    finally:
        hasher.stop()


def random_changes(log):
    """Applies changes of users and roles, and yields the result of each."""
    rng = Random(0)
    for _ in range(1500):
        user, role = rng.choices(("a", "b", ROOT, ""), (3, 3, 3, 1), k=2)
        key, end, hashed = rng.choice((b"a", b"b")), rng.choice((b"", b"b")), rng.choice(("YQ==", "Yg=="))
        requests = {
            "user_add": {"name": user, "hashedPassword": hashed, "options": {"no_password": rng.random() < 0.3}},
            "user_grant_role": {"user": user, "role": role},
            "role_add": {"name": role},
            "role_grant_permission": {"name": role, "perm": grant(rng.randrange(3), key, end)},
            "user_delete": {"name": user},
            "user_change_password": {"name": user, "hashedPassword": hashed},
            "user_revoke_role": {"name": user, "role": role},
            "role_delete": {"role": role},
            "role_revoke_permission": {"role": role, "key": key, "range_end": end},
            "auth_enable": {},
            "auth_disable": {},
        }
        kind = rng.choice([*requests, *list(requests)[:4]])
        yield log.do(log.as_(rng.choice((ROOT, ROOT, "a"))), **{kind: requests[kind]})


@pytest.mark.slow
def test_a_replica_that_loads_the_rows_over_its_earlier_state_has_the_same_users():
    steady = AuthMachine()
    loaded = AuthMachine(steady.engine).machine.auth
    for _ in random_changes(steady):
        steady.write()
        loaded.load()
        assert not list(differences("auth", steady.machine.auth, loaded, set()))


def test_rows_and_errors_are_those_of_the_release():
    log, digest = AuthMachine(), hashlib.sha256()
    for result in random_changes(log):
        digest.update(repr((str(result.error), list(log.state.scan(Table.AUTH)))).encode())
    assert digest.hexdigest() == RELEASED
