"""Health checks of leaders and members, and parties during an outage, under virtual time."""

import asyncio

import pytest

from raftkv.errors import ClientClosedError
from raftkv.recipes.election import Election
from raftkv.recipes.health import Watchdog
from raftkv.recipes.held import GRACE_S
from raftkv.recipes.party import Party
from tests.recipes.memory_cluster import cancelled, client, kv_of, settle, simulate, spawn


@pytest.mark.parametrize("failure", ["returned False", "raised OSError", "has not returned"])
def test_a_leader_hands_over_within_a_ttl_and_the_grace_and_campaigns_only_while_it_is_healthy(failure, caplog):
    failures = []

    async def healthy():
        if "raised OSError" in failures:
            raise OSError
        await settle(1000 if "has not returned" in failures else 0)
        return not failures

    async def scenario(cluster):
        async with client(cluster) as sessions:
            leading = spawn(Election(sessions, "x").run(lambda _: settle(1000), healthy=healthy))
            await settle()
            failures.append(failure)
            await settle(5)
            assert cluster.keys()
            await settle(5 + GRACE_S)
            revision = cluster.store.revision
            await settle(30)
            assert (cluster.keys(), cluster.store.revision) == ([], revision)
            failures.clear()
            await settle(6)
            assert cluster.keys()
            await cancelled(leading)

    simulate(scenario)
    assert failure in caplog.text
    assert "healthy again" in caplog.text


def test_a_watchdog_counts_only_the_time_of_a_term():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            election, watchdog = Election(sessions, "x"), Watchdog(2)
            async with election.campaign():
                waiting = spawn(election.campaign(healthy=watchdog).acquire())
                await settle(60)
            leadership = await waiting
            for _ in range(30):
                await settle()
                watchdog.feed()
            leadership.check()
            await settle(10)
            assert "not fed for 2 s" in leadership.lost_reason

    simulate(scenario)


def test_a_member_returns_with_its_newest_data_after_an_outage_and_after_bad_health():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            party, healthy = Party(sessions, "x"), [True]
            async with party.register("v1", healthy=lambda: healthy) as member, party.observer() as observer:
                for change, data, stale in [
                    (bool, [b"v1"], False),
                    (kv_of(sessions).stop, [b"v1"], True),
                    (lambda: spawn(member.update("v2")), [b"v1"], True),
                    (kv_of(sessions).resume, [b"v2"], False),
                    (healthy.clear, [], False),
                    (lambda: healthy.append(True), [b"v2"], False),
                    (lambda: spawn(member.update("v3")), [b"v3"], False),
                ]:
                    change()
                    await settle(12)
                    assert ([each.data for each in observer.members], observer.stale) == (data, stale)
            assert cluster.keys() == []

    simulate(scenario)


def test_an_unhealthy_copy_stops_waiting_if_its_client_is_closed_during_a_check():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            waiting = spawn(Election(sessions, "x").campaign(healthy=lambda: settle(2)).acquire())
            await settle()
        with pytest.raises(ClientClosedError):
            await asyncio.wait_for(waiting, 100)

    simulate(scenario)


def test_a_copy_whose_watchdog_stays_unfed_is_not_logged_as_healthy(caplog):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            leading = spawn(Election(sessions, "x").run(lambda _: settle(1000), healthy=Watchdog(2)))
            await settle(30)
            await cancelled(leading)

    simulate(scenario)
    assert "campaigning again although the watchdog is still not fed" in caplog.text
    assert "healthy again" not in caplog.text
