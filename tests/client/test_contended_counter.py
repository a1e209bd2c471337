"""A counter that several clients of raftkv change at the same time."""

import asyncio

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster


@pytest.fixture(scope="module")
def endpoints():
    with Cluster(options={"bcrypt-cost": "4"}) as cluster, cluster.client() as client:
        client.user_add("root", "secret")
        client.user_grant_role("root", "root")
        client.user_add("narrow", "secret")
        client.role_add("narrow")
        client.role_grant_permission("narrow", "readwrite", "narrow")
        client.user_grant_role("narrow", "narrow")
        client.auth_enable()
        yield cluster.endpoints


async def test_an_addition_takes_at_most_three_requests(endpoints, monkeypatch):
    async with Client(endpoints, user="root", password="secret") as client:
        call, sent = client.call, []
        monkeypatch.setattr(
            client, "call", lambda method, *more, **options: sent.append(method) or call(method, *more, **options)
        )
        sums = await asyncio.gather(*(client.counter("hits").add(-2) for _ in range(100)))
        assert sorted(sums) == list(range(-200, 0, 2))
        assert len(sent) <= 300
        assert (await client.range("hits")).kvs[0].value == b"-200"


@pytest.mark.parametrize(
    ("user", "key", "start"), [("narrow", "narrow", 0), ("root", "large", 2**63 - 3), ("root", "huge", 10**30)]
)
async def test_a_permission_for_only_the_key_and_numbers_beyond_64_bits_work(endpoints, user, key, start):
    async with Client(endpoints, user=user, password="secret") as client:
        await client.put(key, str(start))
        sums = await asyncio.gather(*(client.counter(key).add() for _ in range(6)))
        assert sorted(sums) == list(range(start + 1, start + 7))
