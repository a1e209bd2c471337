"""A holder stops, or counts as lost, before its lease is given back: at a signal, at exit, with its event loop and in `close`."""

import asyncio
import signal
import subprocess
import sys
from textwrap import dedent

import pytest

from raftkv.client import Client
from raftkv.errors import LostError
from tests.client.programs import run
from tests.client.targets import at_raftkv
from tests.harness.namespaces import AS_PROCESS_1, needs_namespaces, terminated

pytestmark = [pytest.mark.slow, at_raftkv]

SCHEDULER = """
    import asyncio, os, sys
    from raftkv.client import Client

    client = Client(sys.argv[1], timeout=30)

    @client.leader_only(sys.argv[2], ttl=60)
    async def schedule(leadership):
        print("process", os.getpid(), "leads", flush=True)
        await asyncio.sleep(3600)

    asyncio.run(schedule())
"""

REPORT_AT_REVOKE = """
    import asyncio, os, signal, threading, time
    from raftkv.client import BlockingClient, Client
    from raftkv.client.transport.dispatcher import CallDispatcher

    call = CallDispatcher.call

    def reporting(self, method, request, **options):
        if method.path.endswith("/LeaseRevoke"):
            if request.ID == lease.id:
                views = [not lease.alive, lease.lost.is_set(), lease.ended.is_set(), lease.remaining == 0]
            else:
                views = [held.lost.is_set(), held.ended.is_set(), held.remaining == 0]
            os.write(1, b"lost\\n" if all(views) else b"still held\\n")
            during_revoke()
        return call(self, method, request, **options)

    CallDispatcher.call = reporting
    during_revoke = bool
"""
"""Prints what any thread would see of `held` and `lease` at the moment at which each is revoked."""
BLOCKING = """
client = BlockingClient(ENDPOINT, timeout=30)
held, lease = client.lock(NAME, ttl=60).acquire(), client.lease(60)
lease.open()
"""
ASYNCIO = """
async def hold():
    global client, held, lease
    client = Client(ENDPOINT, timeout=30)
    held, lease = await client.lock(NAME, ttl=60).acquire(), client.lease(60)
    await lease.open()
"""
CTRL_C_MEANWHILE = """
signal.signal(signal.SIGINT, signal.default_int_handler)
during_revoke = lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
try:
    signal.raise_signal(signal.SIGTERM)
except KeyboardInterrupt:
    os.write(1, b"works on")
"""


def program_with(endpoint, name, ending):
    program = dedent(REPORT_AT_REVOKE) + f"ENDPOINT, NAME = {endpoint!r}, {name!r}\n" + ending
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=90, check=False)


@needs_namespaces
async def test_a_leader_that_is_process_1_ends_at_sigterm(client, endpoint, prefix):
    command = [*AS_PROCESS_1, sys.executable, "-c", dedent(SCHEDULER), endpoint, prefix]
    container = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        assert await container.stdout.readline() == b"process 1 leads\n"
        assert await terminated(container) == 128 + signal.SIGTERM
        assert await client.election(prefix).leader() is None
    finally:
        if container.returncode is None:
            container.kill()
        await container.communicate()


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        pytest.param(BLOCKING + "signal.raise_signal(signal.SIGTERM)", -signal.SIGTERM, id="signal"),
        pytest.param(BLOCKING, 0, id="exit"),
        pytest.param(BLOCKING + "client.close()", 0, id="close"),
        pytest.param(ASYNCIO + "asyncio.run(hold())", 0, id="end of the loop"),
        pytest.param(ASYNCIO + "asyncio.new_event_loop().run_until_complete(hold())", 0, id="exit with an open loop"),
    ],
)
def test_other_threads_see_the_loss_before_the_lease_is_revoked(endpoint, prefix, ending, status):
    result = program_with(endpoint, prefix, ending)
    assert (result.stdout, result.returncode) == ("lost\nlost\n", status), result.stderr


def test_ctrl_c_during_the_revocation_does_not_keep_the_process_alive(endpoint, prefix):
    result = program_with(endpoint, prefix, BLOCKING + CTRL_C_MEANWHILE)
    assert "works on" not in result.stdout
    assert result.returncode == -signal.SIGTERM


async def test_close_cancels_the_block_of_a_lock_while_its_key_exists(client, endpoint, prefix, monkeypatch):
    holder, order, entered = Client(endpoint, timeout=30), [], asyncio.Event()
    revoke = holder.lease_revoke
    monkeypatch.setattr(holder, "lease_revoke", lambda lease: order.append("revoked") or revoke(lease))

    async def work():
        async with holder.lock(prefix):
            try:
                entered.set()
                await asyncio.Event().wait()
            finally:
                order.append("stopped")

    working = asyncio.get_running_loop().create_task(work())
    await entered.wait()
    await holder.close()
    with pytest.raises(LostError):
        await working
    assert order == ["stopped", "revoked"]
    assert not await client.lock(prefix).locked()


def test_a_child_of_multiprocessing_keeps_its_lock_until_its_threads_have_ended(endpoint, prefix):
    output = run(f"""
        import multiprocessing, threading
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)

        def work(held):
            threading.main_thread().join()
            print(held.verify(), flush=True)

        def child():
            threading.Thread(target=work, args=[client.lock({prefix!r}, ttl=60).acquire()]).start()

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
        print(client.lock({prefix!r}).locked())
    """)
    assert output == "True\nFalse\n"


async def test_close_within_the_block_of_a_lock_releases_it(client, endpoint, prefix):
    holder = Client(endpoint, timeout=30)
    with pytest.raises(LostError):
        async with holder.lock(prefix, ttl=600):
            await holder.close()
    async with client.lock(prefix, timeout=20):
        pass
    await holder.close()


async def test_close_in_the_callback_of_an_elector_hands_over(client, endpoint, prefix):
    holder, elected = Client(endpoint, timeout=30), asyncio.Event()

    async def lead(leadership):
        elected.set()
        await holder.close()

    async with holder.elector(prefix, ttl=600, on_started_leading=lead):
        await elected.wait()
        async with client.election(prefix).campaign(timeout=20):
            pass
    await holder.close()


async def test_holders_are_lost_before_their_own_client_revokes_the_lease(client, prefix, monkeypatch):
    held, seen, call = await client.lock(prefix).acquire(), [], client.call

    def reporting(method, request, **options):
        if method.path.endswith("/LeaseRevoke"):
            seen.append((held.lost.is_set(), lease.lost.is_set()))
        return call(method, request, **options)

    async with client.lease(60) as lease:
        monkeypatch.setattr(client, "call", reporting)
        await client.lease_revoke(held.lease)
        await client.lease_revoke(lease)
    assert seen == [(True, False), (True, True)]


async def test_a_block_that_revokes_its_own_lease_releases_the_lock(client, prefix):
    with pytest.raises(LostError):
        async with client.lock(prefix, ttl=600) as held:
            await client.lease_revoke(held.lease)
    assert not await client.lock(prefix).locked()


def test_an_exit_handler_that_runs_after_that_of_the_client_gets_locks_and_leases(endpoint, prefix):
    program = f"""
        import asyncio, atexit

        @atexit.register
        def last():
            with BlockingClient({endpoint!r}, timeout=30) as client, client.lock({prefix!r}) as own, client.lease(60) as lease:
                print(held.lost.is_set(), own.lost.is_set(), lease.alive)

        from raftkv.client import BlockingClient, Client

        held = asyncio.new_event_loop().run_until_complete(Client({endpoint!r}, timeout=30).lock({prefix!r}, ttl=600).acquire())
    """
    result = subprocess.run([sys.executable, "-c", dedent(program)], capture_output=True, text=True, timeout=90, check=False)
    assert result.stdout == "True False True\n", result.stderr


def test_a_lock_that_is_acquired_just_before_the_loop_ends_prints_no_error(endpoint, prefix):
    run(f"""
        import asyncio
        from raftkv.client import Client
        from raftkv.recipes.held import WATCH_AFTER_S

        async def ends_slowly():
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(2 * WATCH_AFTER_S)

        async def main():
            global task
            task = asyncio.create_task(ends_slowly())
            await Client({endpoint!r}, timeout=30).lock({prefix!r}).acquire()

        asyncio.run(main())
    """)
