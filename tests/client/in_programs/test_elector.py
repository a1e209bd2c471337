"""The background elector, and what the client logs about elections and connections."""

import asyncio
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor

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


@pytest.mark.parametrize("cause", ["request", "bad health", "resign", "stop"])
def test_hand_over_waits_until_a_polling_program_has_seen_it(cluster, client, name, cause):
    events, healthy = queue.Queue(), [True]
    check = HealthCheck(lambda: healthy, interval=0.2)
    with recording(client, name, events, "a", ttl=600, healthy=check) as first:
        assert take(events, 1) == ["a started"]
        leadership = first.leadership  # a piece of work begins
        with recording(client, name, events, "b"):
            cluster.wait_until(lambda: len(client.election(name).contenders()) == 2)
            if cause == "request":
                client.put(leadership.key + HAND_OVER, "")
            elif cause == "bad health":
                healthy.clear()
            else:
                threading.Thread(target=leadership.resign if cause == "resign" else first.stop).start()
            assert take(events, 1) == ["a stopped"]
            with pytest.raises(queue.Empty):
                events.get(timeout=0.3)
            assert not first.is_leader
            assert take(events, 1) == ["b started"]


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
    assert "refused, leading again: MainThread has not read is_leader again" in caplog.text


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


@pytest.mark.parametrize("cause", ["resign", "stop"])
def test_status_page_does_not_delay_an_elector_whose_callback_works(client, name, cause, monkeypatch):
    monkeypatch.setattr("raftkv.recipes._compat.pollers.MAX_WAIT_S", 600)
    terms, events = queue.Queue(), queue.Queue()
    with client.elector(name, ttl=600, on_started_leading=terms.put) as first:
        (leadership,) = take(terms, 1)
        assert first.is_leader
        ending = threading.Thread(target=leadership.resign if cause == "resign" else first.stop)
        with recording(client, name, events, "b"):
            ending.start()
            ending.join(20)
            assert not ending.is_alive()
            assert client.get(leadership.key) is None


@pytest.mark.parametrize("end", ["stop", "close"])
def test_work_that_only_is_leader_guards_is_named_if_the_successor_may_overlap_it(cluster, name, end, caplog):
    with (
        cluster.client(timeout=30) as client,
        client.elector(name, healthy=HealthCheck(lambda: True, stop_timeout=0)) as elector,
    ):
        cluster.wait_until(lambda: elector.is_leader)
        ending = threading.Thread(target=elector.stop if end == "stop" else client.close)
        ending.start()
        ending.join()
        assert "handing over although MainThread has not read is_leader again" in caplog.text


def test_close_does_not_wait_for_the_thread_that_calls_it(cluster, name, caplog):
    with cluster.client(timeout=30) as client:
        elector = client.elector(name, ttl=600)
        elector.start()
        cluster.wait_until(lambda: elector.is_leader)
    assert "has not read is_leader again" not in caplog.text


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


@pytest.mark.parametrize("cause", ["request", "bad health", "stop"])
@pytest.mark.parametrize("callback", ["has returned", "runs"])
def test_hand_over_waits_for_a_loop_that_polls_beside_a_callback(cluster, client, name, callback, cause):
    terms, healthy = queue.Queue(), [True]
    check = None if cause == "request" else HealthCheck(lambda: healthy, interval=0.2)

    def lead(leadership):
        terms.put(leadership)
        if callback == "runs":
            leadership.ended.wait()

    with client.elector(name, ttl=600, healthy=check, on_started_leading=lead) as elector:
        (leadership,) = take(terms, 1)
        if callback == "has returned":
            cluster.wait_until(lambda: elector._inner._pollers.callback_returned)
        assert elector.is_leader
        if cause == "request":
            client.put(leadership.key + HAND_OVER, "")
        elif cause == "bad health":
            healthy.clear()
        else:
            threading.Thread(target=elector.stop).start()
        assert leadership.ended.wait(30)
        time.sleep(0.3)  # the rest of a piece of work
        assert client.verify(leadership.token)
        assert not elector.is_leader
        cluster.wait_until(lambda: not client.verify(leadership.token))


@pytest.mark.parametrize("limit", ["maximum", "withdrawn", "request", "stop"])
def test_status_page_beside_a_running_callback_only_delays_a_hand_over(cluster, client, name, limit, *, monkeypatch, caplog):
    monkeypatch.setattr("raftkv.recipes._compat.pollers.MAX_WAIT_S", 600 if limit in {"request", "stop"} else 0.3)
    terms = queue.Queue()

    def lead(leadership):
        terms.put(leadership)
        leadership.ended.wait()

    with client.elector(name, ttl=600, healthy=lambda: True, on_started_leading=lead) as elector:
        (leadership,) = take(terms, 1)
        assert elector.is_leader
        if limit == "stop":
            with ThreadPoolExecutor(1) as other:
                other.submit(elector.stop, 0.4)
        else:
            client.put(leadership.key + HAND_OVER, "0.4" if limit == "request" else "")
        if limit == "withdrawn":
            assert leadership.ended.wait(30)
            client.delete(leadership.key + HAND_OVER)
        cluster.wait_until(lambda: not client.verify(leadership.token))
    assert "handing over although MainThread has not read is_leader again" in caplog.text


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
async def test_the_key_stays_during_an_on_stopped_leading_that_outlasts_the_ttl(cluster, name, cause, monkeypatch):
    """The end of a callback has no limit, and a resignation has that of the health check."""
    monkeypatch.setattr("raftkv.recipes.held.MIN_STOP_TIMEOUT_S", 0)
    check = None if cause == "failure" else HealthCheck(lambda: True, stop_timeout=60)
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
        own.elector(name, ttl=3, healthy=check, on_started_leading=start, on_stopped_leading=clean_up),
    ):
        await began.wait()
        if cause == "resignation":
            await terms[0].resign()
        assert await kept.get()
