"""The key stays for a job that only `is_leader` guards, and an idle reader never keeps a program from ending."""

import asyncio
import math
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import Client, HealthCheck
from raftkv.recipes.key_names import HAND_OVER
from tests.client.programs import run
from tests.recipes.memory_cluster import spawn

NAMED = "the next read of is_leader in thread MainThread (a status page should read elector.status"


def token_of(cluster, elector):
    """Waits until it leads, without polling."""
    cluster.wait_until(lambda: elector.status.is_leader)
    with cluster.client(timeout=30) as client:
        return client.election(elector.name).leader().token


@pytest.mark.parametrize("cause", ["request", "bad health", "resign", "stop"])
@pytest.mark.parametrize("stop_timeout", [None, 600, math.inf])
@pytest.mark.parametrize("callback", [None, lambda held: held.ended.wait()], ids=["alone", "beside a callback"])
def test_a_hand_over_waits_until_the_poller_has_seen_it(cluster, client, name, *, callback, stop_timeout, cause):
    healthy = [True]
    check = HealthCheck(lambda: healthy, interval=0.1, failures=1, stop_timeout=600) if cause == "bad health" else None
    with client.elector(name, on_started_leading=callback, healthy=check, stop_timeout=stop_timeout) as elector:
        token, resign = token_of(cluster, elector), elector.leadership.resign
        if cause == "request":
            client.put(token.key + HAND_OVER, "0.1")
        elif cause == "bad health":
            healthy.clear()
        else:
            threading.Thread(target=elector.stop if cause == "stop" else resign).start()
        cluster.wait_until(lambda: elector.status.state == "stopping")
        time.sleep(0.3)  # the rest of the job
        assert client.verify(token)
        assert not elector.is_leader
        cluster.wait_until(lambda: not client.verify(token))


def test_the_wait_outlasts_the_ttl_and_the_operator_learns_the_reader_and_the_remedy(cluster, client, name):
    with client.elector(name, ttl=2) as elector:
        token = token_of(cluster, elector)
        assert elector.is_leader
        command = [sys.executable, "-m", "raftkv_cli.main", "hand-over", name, "--without-successor", "--timeout", "3"]
        done = subprocess.run([*command, "--endpoints", cluster.endpoints[0]], capture_output=True, text=True, check=False)
        assert NAMED in " ".join(done.stderr.split())
        cluster.wait_until(lambda: elector.status.is_leader)
        assert elector.status.token == token


def test_a_finite_stop_timeout_ends_the_wait_and_the_elector_campaigns_again(cluster, client, name, caplog):
    with client.elector(name, stop_timeout=0.2) as elector:
        token = token_of(cluster, elector)
        assert elector.is_leader
        client.put(token.key + HAND_OVER, "")
        cluster.wait_until(lambda: elector.status.is_leader and elector.status.token > token)
    assert NAMED in caplog.text


def test_an_idle_reader_does_not_delay_the_campaign_after_a_loss(cluster, client, name):
    with client.elector(name) as elector:
        token = token_of(cluster, elector)
        assert elector.is_leader
        client.delete(token.key)
        cluster.wait_until(lambda: elector.status.is_leader and elector.status.token > token)


def test_the_key_goes_when_the_polling_thread_ends(cluster, client, name):
    with client.elector(name) as elector:
        token = token_of(cluster, elector)
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(lambda: elector.is_leader).result()
            client.put(token.key + HAND_OVER, "")
            cluster.wait_until(lambda: elector.status.state == "stopping")
        cluster.wait_until(lambda: not client.verify(token))


def test_stop_returns_beside_an_idle_reader_and_close_ends_the_wait(cluster, client, name, caplog, monkeypatch):
    monkeypatch.setattr("raftkv.client.elector.POLLERS_WAIT_S", 0.1)
    with ThreadPoolExecutor(1, "page") as pool:
        with cluster.client(timeout=30) as own:
            with own.elector(name, ttl=600) as elector:
                token = token_of(cluster, elector)
                assert pool.submit(lambda: elector.is_leader).result()
            assert client.verify(token)
            assert "keeps its key for the next read of is_leader in thread page_0 (a status page" in caplog.text
        assert not client.verify(token)


def test_stop_waits_for_a_polling_job_up_to_a_longer_stop_timeout(cluster, client, name, monkeypatch):
    monkeypatch.setattr("raftkv.client.elector.POLLERS_WAIT_S", 0)
    with ThreadPoolExecutor(1) as pool, client.elector(name, stop_timeout=600) as elector:
        token = token_of(cluster, elector)
        leadership = pool.submit(lambda: elector.leadership).result()
        pool.submit(lambda: leadership.ended.wait(30) and time.sleep(0.3) is None and elector.is_leader)
        elector.stop()
        assert not client.verify(token)


@pytest.mark.parametrize("end", ["resign", "stop", "close"])
def test_a_poller_that_ends_the_term_itself_is_not_waited_for(cluster, client, name, end, caplog):
    with cluster.client(timeout=600) as own, own.elector(name, ttl=600) as elector:
        token = token_of(cluster, elector)
        {"resign": elector.leadership.resign, "stop": elector.stop, "close": own.close}[end]()
        assert not client.verify(token)
    assert "is_leader" not in caplog.text


async def test_the_key_stays_for_a_polling_task_but_not_for_one_that_has_ended(cluster, name):
    elected = asyncio.Event()

    async def page():
        return elector.is_leader

    async with (
        Client(cluster.endpoints, timeout=30) as own,
        own.elector(name, on_started_leading=lambda _: elected.set()) as elector,
    ):
        await elected.wait()
        request = spawn(page())
        assert await request
        leadership = elector.leadership
        await own.put(leadership.key + HAND_OVER, "")
        await leadership.ended.wait()
        await asyncio.sleep(0.3)
        assert await leadership.verify()
        elected.clear()
        assert not elector.is_leader
        await elected.wait()


@pytest.mark.parametrize("end", ["return", "await elector.stop()"])
def test_a_program_that_closes_nothing_ends_beside_an_idle_reader(cluster, client, name, end):
    run(f"""
        import asyncio, logging, raftkv.client.elector
        from raftkv.client import Client

        logging.disable(logging.WARNING)
        raftkv.client.elector.POLLERS_WAIT_S = 0.1

        async def main():
            elector = Client({cluster.endpoints}, timeout=30).elector("{name}", ttl=600)
            await elector.start()
            while not await asyncio.to_thread(lambda: elector.is_leader):
                await asyncio.sleep(0.01)
            {end}

        asyncio.run(main())
    """)
    assert client.election(name).leader() is None
