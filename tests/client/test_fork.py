"""Data loaders fork while the parent's client is connected. Each side has to have connections of its own.

The programs run as processes of their own, with warnings as errors: this one has threads that do not survive a fork.
"""

import pytest

from tests.client.programs import run
from tests.client.targets import at_raftkv

pytestmark = [pytest.mark.slow, pytest.mark.builtin_transport, at_raftkv]


def test_blocking_client_works_on_both_sides_of_a_fork(endpoint: str, prefix: str) -> None:
    output = run(f"""
        import multiprocessing, os, threading
        from raftkv.client import BlockingClient

        context = multiprocessing.get_context("fork")
        client = BlockingClient({endpoint!r}, timeout=30.0)

        def load(worker):
            for number in range(20):
                client.put(f"{prefix}{{worker}}/{{number}}", str(os.getpid()))
            assert client.range(f"{prefix}{{worker}}/", prefix=True, count_only=True).count == 20
            queue.put(client._inner._dispatcher._ids._client)

        client.put("{prefix}parent", "0")
        mine = client._inner._dispatcher
        queue = context.SimpleQueue()
        workers = [context.Process(target=load, args=(number,)) for number in range(4)]
        for worker in workers:
            worker.start()
        for number in range(50):
            client.put("{prefix}parent", str(number))
        ids = {{queue.get() for _ in workers}}
        for worker in workers:
            worker.join()
        assert client._inner._dispatcher is mine, "the parent kept its connections"
        assert len(ids) == 4 and mine._ids._client not in ids, "each process has a client id of its own"
        print([worker.exitcode for worker in workers], client.get("{prefix}parent").version)
    """)
    assert output == "[0, 0, 0, 0] 51\n"


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_asyncio_client_works_on_both_sides_of_a_fork(endpoint: str, prefix: str, loop: str) -> None:
    output = run(f"""
        import asyncio, multiprocessing, {loop}
        from raftkv.client import Client

        context = multiprocessing.get_context("fork")
        client = Client({endpoint!r}, timeout=30.0)

        async def use(key):
            for number in range(20):
                await client.put("{prefix}" + key, str(number))
            return (await client.get("{prefix}" + key)).version

        async def use_and_close(key):
            async with client:
                return await use(key)

        def run(coroutine):
            with asyncio.Runner(loop_factory={loop}.new_event_loop) as runner:
                return runner.run(coroutine)

        def load():
            versions.put(run(use_and_close("child")))

        async def main():
            await use("parent")
            worker = context.Process(target=load)
            worker.start()
            print(await use("parent"))
            await asyncio.to_thread(worker.join)
            print(versions.get(), worker.exitcode)
            print(await use("parent"))
            await client.close()

        versions = context.SimpleQueue()
        run(main())
    """)
    assert output == "40\n20 0\n60\n"


def test_child_closes_its_copy_of_the_parents_connection(endpoint: str) -> None:
    """Otherwise the server would not see the parent's connection close while the child lives."""
    run(f"""
        import os
        from raftkv.client import BlockingClient, forked

        client = BlockingClient({endpoint!r}, timeout=30.0)
        client.status()
        (connection,) = forked._STATE.open
        number = connection.raw_socket.fileno()
        child = os.fork()
        if child == 0:
            try:
                os.fstat(number)
            except OSError:
                os._exit(client.status().version != "")
            os._exit(7)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 1
        client.status()
        assert set(forked._STATE.open) == {{connection}}
    """)


@pytest.mark.parametrize("used_by_the_child", ["", "client.status()"])
def test_child_exits_without_warnings(endpoint: str, used_by_the_child: str) -> None:
    output = run(f"""
        import gc, os, sys
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        client.status()
        child = os.fork()
        if child == 0:
            {used_by_the_child}
            gc.collect()
            sys.exit(0)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        print(bool(client.status().version))
    """)
    assert output == "True\n"


def test_a_child_closes_its_copies_of_the_sockets_that_the_parents_threads_use(endpoint: str, prefix: str) -> None:
    run(f"""
        import os
        from raftkv.client import BlockingClient

        def sockets():
            links = []
            for number in os.listdir("/proc/self/fd"):
                try:
                    links.append(os.readlink(f"/proc/self/fd/{{number}}"))
                except FileNotFoundError:  # the one that lists
                    pass
            return {{link for link in links if link.startswith("socket:")}}

        before = sockets()
        client = BlockingClient({endpoint!r}, timeout=30.0)
        client.put("{prefix}k", "v")
        loop_thread = client._inner._dispatcher.loop
        own = {{os.readlink(f"/proc/self/fd/{{end.fileno()}}") for end in (loop_thread._ssock, loop_thread._csock)}}
        client.put("{prefix}k", "v")
        assert len(sockets() - own - before) == 2, "one of the event loop, one of this thread"
        child = os.fork()
        if child == 0:
            os._exit(len(sockets() - own - before))
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        client.put("{prefix}k", "v")
    """)


def test_grandchild_opens_its_own_connections(endpoint: str) -> None:
    run(f"""
        import os
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        sessions = []
        for generation in range(3):
            client.status()
            sessions.append(client._inner._dispatcher)
            child = os.fork()
            if child:
                os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        client.status()
        sessions.append(client._inner._dispatcher)
        os._exit(len(set(sessions)) != 4)
    """)


def test_fork_in_the_middle_of_calls_of_another_thread(endpoint: str, prefix: str) -> None:
    run(f"""
        import os, threading
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        ended = threading.Event()

        def write():
            while not ended.is_set():
                client.put("{prefix}thread", "x")

        thread = threading.Thread(target=write)
        thread.start()
        for number in range(10):
            child = os.fork()
            if child == 0:
                client.put("{prefix}child", str(number))
                os._exit(0)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        ended.set()
        thread.join()
        assert client.get("{prefix}child").version == 10
    """)


@pytest.mark.parametrize(
    ("module", "use"),
    [
        ("hpack", 'client.put("{prefix}k", "v")'),
        ("encodings.idna", 'client.put("{prefix}k", "v")'),
        ("raftkv.client.jobs.participant", 'client.rendezvous("job")'),
    ],
    ids=["first connection", "name", "rendezvous"],
)
def test_a_fork_waits_for_modules_that_another_thread_of_the_client_imports(
    endpoint: str, prefix: str, module: str, use: str
) -> None:
    """A child inherits the lock of a module that is being imported, and no thread releases it there."""
    run(f"""
        import os, signal, sys, threading
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        importing, forked = threading.Event(), threading.Event()

        def hold_up_import(event, arguments):
            if event == "import" and arguments[0] == {module!r} and not importing.is_set():
                importing.set()
                forked.wait(0.5)

        def use():
            {use.format(prefix=prefix)}

        sys.addaudithook(hold_up_import)
        thread = threading.Thread(target=use)
        thread.start()
        assert importing.wait(30)
        child = os.fork()
        if child == 0:
            signal.alarm(30)
            use()
            os._exit(0)
        forked.set()
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        thread.join()
    """)


def test_watches_and_leases_stay_with_the_parent(endpoint: str, prefix: str) -> None:
    """A child that leaves the parent's blocks revokes nothing, and may open its own."""
    run(f"""
        import os
        from raftkv.client import BlockingClient, LeaseState
        from raftkv.errors import ClientClosedError

        client = BlockingClient({endpoint!r}, timeout=30.0)
        with client.lease(30) as lease, client.watch("{prefix}k") as watch:
            revision = client.put("{prefix}k", "v", lease=lease.id).header.revision
            child = os.fork()
            if child == 0:
                assert lease.state is LeaseState.LOST and not lease.alive and lease.remaining == 0.0
                try:
                    watch.next(timeout=1.0)
                except ClientClosedError:
                    pass
                else:
                    os._exit(3)
                watch.close()
                lease.close()
                with client.lease(30) as own, client.watch("{prefix}k", start_revision=revision) as mine:
                    assert own.alive and next(mine).events
                client.close()
                os._exit(0)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            assert lease.alive and next(watch).events[0].kv.value == b"v"
            assert client.get("{prefix}k").lease == lease.id
        assert client.get("{prefix}k") is None
        client.close()
    """)


def test_a_forked_child_keeps_the_settings_and_copies_that_it_inherits_and_leaves_their_blocks(
    endpoint: str, prefix: str
) -> None:
    output = run(f"""
        import os
        from raftkv.client import BlockingClient

        with BlockingClient({endpoint!r}, timeout=30.0) as client:
            client.put("{prefix}workers", "8")
            with client.live_config("{prefix}", timeout=30.0) as config, client.tree_cache("{prefix}") as cache:
                child = os.fork()
                found = (config.connected, config.get_int("workers"), cache["{prefix}workers"])
            if child:
                assert os.waitpid(child, 0)[1] == 0
            print(found, flush=True)
    """)
    assert output == "(True, 8, b'8')\n(True, 8, b'8')\n"


@pytest.mark.parametrize(
    "block", ["lock(name)", "semaphore(name, 1)", "election(name).campaign('a')", "party(name).join('a')", "queue(name).take()"]
)
def test_a_child_does_not_hold_what_its_parent_holds(endpoint: str, prefix: str, block: str) -> None:
    output = run(f"""
        import os, time
        from raftkv.client import BlockingClient
        from raftkv.errors import LostError

        def is_lost():
            try:
                held.check()
            except LostError as error:
                return "forked" in str(error) and held.lost.is_set() and held.ended.is_set() and held.remaining == 0

        name = "{prefix}held"
        client = BlockingClient({endpoint!r}, timeout=60.0)
        client.queue(name).put("an item")
        with client.{block} as held:
            if child := os.fork():
                print(os.waitpid(child, 0)[1], held.verify())
                held.check()
            else:
                assert is_lost()
                left = time.monotonic()
        if not child:
            assert time.monotonic() - left < 30, "the child waited for the parent's event loop"
            os._exit(0)
    """)
    assert output == "0 True\n"


def test_a_child_waits_for_the_lock_of_its_parent(endpoint: str, prefix: str) -> None:
    output = run(f"""
        import os
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=60.0)
        waits, told = os.pipe()
        with client.lock("{prefix}index"):
            if not (child := os.fork()):
                lock = client.lock("{prefix}index")
                lock.waiting_for = lambda _: os.write(told, b"x")
                with lock:
                    os._exit(0)
            assert os.read(waits, 1) == b"x", "the child waits"
        print(os.waitpid(child, 0)[1])
    """)
    assert output == "0\n"
