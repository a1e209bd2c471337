"""The background elector, and what the client logs about elections and connections."""

import asyncio
import queue
import threading

import pytest

from raftkv.client import Client, ConnectionState, HealthCheck, Put, Watchdog
from raftkv.errors import ArgumentError, HeldAlreadyError
from raftkv.recipes.key_names import HAND_OVER
from tests.client.programs import run


def recording(client, name, events, label, **options):
    return client.elector(
        name,
        on_started_leading=lambda _: events.put(f"{label} started"),
        on_stopped_leading=lambda: events.put(f"{label} stopped"),
        **options,
    )


def take(events, count):
    return [events.get(timeout=60) for _ in range(count)]


def test_leader_that_is_cut_off_stops_before_the_next_starts_and_campaigns_again(cluster, client, name, caplog):
    caplog.set_level("INFO", "raftkv.client")
    events, states, link = queue.Queue(), queue.Queue(), cluster.link()
    with cluster.client(link) as behind:
        behind.on_connection_change(lambda status: states.put(status.state))
        with recording(behind, name, events, "a", ttl=3) as first:
            assert take(events, 1) == ["a started"]
            with client.elector(name, on_started_leading=lambda _: events.put(f"b sees {first.is_leader}")):
                link.cut()
                assert sorted(take(events, 2)) == ["a stopped", "b sees False"]
                link.heal()
            assert take(events, 1) == ["a started"]
    assert take(states, 3) == [ConnectionState.CONNECTED, ConnectionState.DISCONNECTED, ConnectionState.CONNECTED]
    while take(states, 1) != [ConnectionState.CLOSED]:
        pass
    for line in ("elected, token ", "at risk: lost in ", "lost: its lease ran out", "resigned"):
        assert f"{name}: {line}" in caplog.text


def test_leader_stops_when_its_disconnect_grace_has_passed(cluster, name):
    events, link = queue.Queue(), cluster.link()
    with cluster.client(link) as behind, recording(behind, name, events, "a", ttl=600, disconnect_grace=0.2) as elector:
        assert take(events, 1) == ["a started"]
        link.cut(reset=True)
        assert take(events, 1) == ["a stopped"]
        assert not elector.is_leader
        link.heal()
        assert take(events, 1) == ["a started"]


def test_stop_resigns_only_after_the_work_has_ended(cluster, client, name):
    may_end = threading.Event()

    def work(leadership):
        leadership.ended.wait()
        may_end.wait()
        leadership.txn(success=[Put(f"saved/{name}", "yes")])

    with client.elector(name, on_started_leading=work) as elector:
        cluster.wait_until(lambda: elector.is_leader)
        with pytest.raises(TimeoutError):
            elector.stop(timeout=0.1)
        assert not elector.is_leader
        assert client.election(name).leader() is not None
        may_end.set()
    assert client.get(f"saved/{name}").value == b"yes"
    assert client.election(name).leader() is None


def test_callback_that_fails_resigns_and_one_may_stop_the_elector(cluster, client, name, caplog):
    tokens = []

    def work(leadership):
        tokens.append(leadership.token)
        if len(tokens) == 1:
            raise ValueError("no database")
        elector.stop()

    elector = client.elector(name, on_started_leading=work)
    elector.start()
    cluster.wait_until(lambda: repr(elector).endswith(" stopped>"))
    assert tokens[0] < tokens[1]
    assert "no database" in caplog.text


async def test_coroutine_is_cancelled_at_a_loss_and_a_candidate_leaves_no_key(cluster, name):
    events = asyncio.Queue()

    async def work(leadership):
        events.put_nowait("started")
        try:
            await asyncio.Event().wait()
        finally:
            events.put_nowait("cancelled")

    async with Client(cluster.endpoints, timeout=30) as client:
        async with client.elector(name, on_started_leading=work, on_stopped_leading=lambda: events.put("stopped")) as elector:
            assert await events.get() == "started"
            await asyncio.to_thread(cluster.end_lease, name)
            assert [await events.get() for _ in range(3)] == ["cancelled", "stopped", "started"]
            async with client.watch(name, prefix=True) as watch:
                async with client.elector(name) as candidate:
                    await watch.next()
                    assert (elector.is_leader, candidate.is_leader) == (True, False)
                await watch.next()
        assert (await client.range(name, prefix=True)).count == 0


def test_is_leader_is_false_right_after_a_pause_and_a_program_may_end_without_stop(cluster, client, name):
    run(f"""
        import ctypes, sys, threading
        from raftkv.client import BlockingClient

        leads = threading.Event()
        work = lambda _: (leads.set(), threading.Event().wait())
        elector = BlockingClient({cluster.endpoints}).elector("{name}", ttl=2, on_started_leading=work)
        elector.start()
        assert leads.wait(60) and elector.is_leader
        sys.setswitchinterval(100)
        ctypes.PyDLL(None).sleep(2)  # with the interpreter's lock, so that no timer runs
        assert not elector.is_leader
    """)


@pytest.mark.parametrize(
    "wrong",
    [
        {"ttl": 0},
        {"value": 1},
        {"disconnect_grace": "1"},
        {"on_started_leading": lambda: None},
        {"on_started_leading": asyncio.sleep},
        {"on_stopped_leading": lambda _: None},
    ],
)
def test_wrong_argument_is_named_at_the_call(client, wrong):
    with pytest.raises(ArgumentError, match=f"^{next(iter(wrong))} "):
        client.elector("x", **wrong)


def test_request_that_is_withdrawn_during_a_piece_of_work_is_refused(client, name, caplog):
    events = queue.Queue()
    with recording(client, name, events, "a", healthy=HealthCheck(lambda: True, stop_timeout=0)) as first:
        assert take(events, 1) == ["a started"]
        leadership = first.leadership
        with recording(client, name, events, "b"):
            client.put(leadership.key + HAND_OVER, "")
            assert take(events, 1) == ["a stopped"]
            client.delete(leadership.key + HAND_OVER)
            assert take(events, 1) == ["a started"]
            assert first.leadership.token == leadership.token
            client.put(leadership.key + HAND_OVER, "")
            assert take(events, 1) == ["a stopped"]
            assert not first.is_leader
            assert take(events, 1) == ["b started"]
    assert "refused, leading again: it has waited for the next read of is_leader in thread MainThread" in caplog.text


def test_copy_whose_polling_thread_is_stuck_does_not_lead_again(cluster, client, name):
    events, watchdog, polled = queue.Queue(), Watchdog(0.1), threading.Event()
    check = HealthCheck(lambda: not polled.is_set() or watchdog(), interval=0.2, stop_timeout=0)
    with recording(client, name, events, "a", healthy=check) as elector:
        assert take(events, 1) == ["a started"]
        assert elector.is_leader
        watchdog.feed()
        polled.set()
        assert take(events, 1) == ["a stopped"]
        with pytest.raises(queue.Empty):
            events.get(timeout=0.5)
        assert not elector.is_leader
        assert take(events, 1) == ["a started"]


def test_callback_that_campaigns_in_its_own_election_gets_an_error(client, name):
    rejected = threading.Event()

    def campaign(_):
        try:
            client.election(name).campaign(timeout=20).acquire()
        except HeldAlreadyError:
            rejected.set()

    with client.elector(name, on_started_leading=campaign):
        assert rejected.wait(30)


async def test_stop_ends_a_callback_that_loops_over_wait_for(cluster, name):
    leads, items = asyncio.Event(), asyncio.Queue()

    async def consume(_):
        leads.set()
        while True:
            asyncio.get_running_loop().call_soon(items.put_nowait, "item")  # since 3.12, a full queue would never suspend
            await asyncio.wait_for(items.get(), 60)

    async with Client(cluster.endpoints) as client:
        for turns in range(3):
            leads.clear()
            elector = client.elector(name, on_started_leading=consume)
            await elector.start()
            await leads.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            await elector.stop(timeout=30)


@pytest.mark.parametrize("stop_timeout", [None, float("inf")])
async def test_stop_logs_a_long_wait_for_the_clean_up_of_a_callback(cluster, name, stop_timeout, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.recipes.held.LONG_WAIT_S", 0.05)
    began = asyncio.Event()

    async def lead(_):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.3)

    async with Client(cluster.endpoints) as own, own.elector(name, on_started_leading=lead, stop_timeout=stop_timeout):
        await began.wait()
    assert caplog.text.count(f"{name}: still stopping") == 1


@pytest.mark.parametrize("cause", ["failure", "resignation"])
async def test_the_key_stays_during_an_on_stopped_leading_that_outlasts_the_ttl(cluster, name, cause):
    terms, began, kept = [], asyncio.Event(), asyncio.Queue()

    def start(leadership):
        terms.append(leadership)
        began.set()
        if cause == "failure" and len(terms) == 1:
            raise OSError("started only in part")

    async def clean_up():
        if len(terms) == 1:
            await asyncio.sleep(3.5)
            kept.put_nowait(await own.verify(terms[0].token))

    async with (
        Client(cluster.endpoints, timeout=30) as own,
        own.elector(name, ttl=3, on_started_leading=start, on_stopped_leading=clean_up),
    ):
        await began.wait()
        if cause == "resignation":
            await terms[0].resign()
        assert await kept.get()
