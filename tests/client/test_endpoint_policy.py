"""The times of the policy for choosing an endpoint. tests/chaos/sim/test_endpoint_choice.py runs it against members."""

import asyncio
from math import inf
from random import Random
from socket import AF_INET

import pytest

from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.client.transport.endpoint_policy import EndpointPolicy
from raftkv.client.transport.reconnecting_stream import BackgroundTasks
from raftkv.client.transport.resolver import Endpoints, servers_of
from raftkv.errors import NoLeaderError

ALL = NEAR, FAR = parse_endpoints("near:1,far:1")


@pytest.fixture
def policy():
    policy = EndpointPolicy(Random(0))
    policy.found_far(FAR)
    return policy


def next_probe_s(policy, now):
    return next(later for later in range(1000) if policy.begin_probe(FAR, ALL, now + later))


@pytest.mark.parametrize(
    ("reported", "timeout", "waits_s"), [(None, 1, 0.5), (None, 5, 2.5), (None, inf, 3), (0, 1, 0.5), (2, 60, 30), (3, 5, 0)]
)
def test_a_call_waits_at_most_half_of_its_timeout(policy, reported, timeout, waits_s):
    failure, now = NoLeaderError(), 0
    failure.election_timeouts = reported
    while pause_s := policy.election_pause_s(failure, now=now, deadline=timeout):
        now += pause_s
    assert waits_s - 0.01 <= now <= waits_s


@pytest.mark.parametrize("by_quorum", [True, False])
def test_after_a_cancelled_call_the_next_checks_the_other_members_at_once(policy, by_quorum):
    policy.election_pause_s(NoLeaderError(), now=0, deadline=5)
    policy.served(NEAR, 1, by_quorum=by_quorum)
    assert policy.election_pause_s(NoLeaderError(), now=10, deadline=15)
    assert policy.begin_cross_check(10) != by_quorum


def test_failed_returns_back_off_until_one_lasts(policy):
    waits_s = []
    for now in range(0, 8000, 1000):
        policy.left(NEAR, ALL, now)
        waits_s.append(next_probe_s(policy, now))
        policy.returned(NEAR, now + 700)
        policy.served(NEAR, now + 701, by_quorum=True)
    assert waits_s == [15, 30, 60, 120, 240, 480, 600, 600]
    policy.served(NEAR, 8000, by_quorum=True)
    policy.left(NEAR, ALL, 8000)
    assert next_probe_s(policy, 8000) == 15


@pytest.mark.parametrize(("connect_s", "expected_s"), [({FAR: 0.1, NEAR: 0.09}, 600), ({FAR: 0.1}, 15), ({}, 15)])
def test_a_client_that_is_far_from_all_members_rarely_probes(policy, connect_s, expected_s):
    assert policy.begin_probe(FAR, ALL, 0)
    waits_s = []
    for _ in range(8):
        assert not policy.choose_nearer(FAR, ALL, connect_s, sum(waits_s))
        waits_s.append(next_probe_s(policy, sum(waits_s)))
    assert waits_s == [15] * 7 + [expected_s]


def test_one_slow_connect_causes_only_one_probe(policy):
    assert not policy.choose_nearer(FAR, ALL, {FAR: 0.001}, 0)
    assert not policy.begin_probe(FAR, ALL, 10_000)


def test_a_call_that_was_cancelled_long_ago_does_not_shorten_the_wait_for_the_next_election(policy):
    failure = NoLeaderError()
    failure.election_timeouts = 0
    policy.election_pause_s(failure, now=0, deadline=5)
    assert policy.election_pause_s(failure, now=60, deadline=65)


@pytest.mark.parametrize(
    ("before", "after", "knows_peer", "in_use"),
    [
        ("3", "123", True, "123"),
        ("893", "123", True, "123"),
        ("3", "123", False, "3"),
        ("3", "12", True, "3"),
        ("23", "12", True, "23"),
        ("123", "1", True, "123"),
    ],
)
@pytest.mark.parametrize("seed", range(3))
async def test_a_probe_learns_new_addresses_but_stays_at_its_server(before, after, knows_peer, in_use, seed):
    (name,) = parse_endpoints("members:1")
    answers = [before, after]

    def servers(digits):
        return servers_of(name, [(AF_INET, (f"10.0.0.{each}", 1)) for each in digits])

    async def resolve(_name):
        return servers(answers.pop(0))

    endpoints = Endpoints([name], resolve, Random(seed), BackgroundTasks(asyncio.get_running_loop()))
    await endpoints.wait_resolved()
    endpoints.current = servers(before)[-1]
    endpoints.find_returned(lambda _: (AF_INET, ("10.0.0.3", 1)) if knows_peer else None)
    assert not endpoints.awaited
    await asyncio.sleep(0)
    assert (endpoints.all, endpoints.current) == (tuple(servers(in_use)), servers(in_use)[-1])
