"""After a fork, every long-lived object works or raises."""

from textwrap import dedent

from tests.client.programs import run

HELPERS = """
import asyncio, logging, os, signal, sys, threading, warnings
from raftkv.client import BlockingClient, Client, Put
from raftkv.errors import InheritedError, LostError

warnings.filterwarnings("ignore", ".*multi-threaded.*fork")

def in_child(work):
    if not (child := os.fork()):
        signal.alarm(60)
        work()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def raises(kind, call):
    try:
        call()
    except kind as error:
        return "forked" in str(error)
"""


def run_with(cluster, name, program):
    return run(f"{HELPERS}\nendpoints, name = {cluster.endpoints}, {name!r}\n{dedent(program)}")


def test_configuration_and_cache_follow_changes_in_a_child(cluster, name):
    program = """
        client = BlockingClient(endpoints, timeout=30)
        with client.live_config(name, {"n": 0}, timeout=30) as config, client.tree_cache(name) as cache:
            @in_child
            def reads():
                client.put(name + "n", "1")
                assert (config.get_int("n"), cache[name + "n"], config.connected) == (1, b"1", True)
                cache.wait_for(client.put(name + "n", "2").header.revision)
                assert cache[name + "n"] == b"2"

            changed = threading.Event()
            config.on_change(lambda names: "m" in names and changed.set())

            @in_child
            def only_listens():
                client.put(name + "m", "1")
                changed.wait()

            assert changed.wait(60)
    """
    run_with(cluster, name, program)


def test_asyncio_configuration_and_cache_follow_on_the_loop_of_a_child_and_raise_without_one(cluster, name):
    program = """
        client = Client(endpoints, timeout=30)

        async def follow(config, cache):
            changed = asyncio.Event()
            config.on_change(lambda _: changed.set())
            await cache.wait_for((await client.put(name + "n", "1")).header.revision)
            await changed.wait()
            assert (config["n"], cache[name + "n"]) == ("1", b"1")

        async def main():
            async with client.live_config(name, {"n": 0}) as config, client.tree_cache(name) as cache:
                @in_child
                def reads():
                    assert raises(InheritedError, lambda: config["n"]) and raises(InheritedError, lambda: len(cache))
                    asyncio.run(follow(config, cache))

        asyncio.run(main())
    """
    run_with(cluster, name, program)


def test_child_neither_holds_nor_waits_for_what_belongs_to_its_parent(cluster, name):
    program = """
        logging.basicConfig(stream=sys.stdout)
        client = BlockingClient(endpoints, timeout=30)
        lock, barrier, leads = client.lock(name + "-lock"), client.double_barrier(name + "-barrier", 1), threading.Event()
        elector = client.elector(name, on_started_leading=lambda _: leads.set())
        with lock as held, barrier, elector, client.lease(30) as lease, client.watch(name) as watch:
            leads.wait()
            leaders, pages = client.election(name).observe(), client.range_stream(name, prefix=True)
            next(leaders), next(pages)
            raises(TimeoutError, lambda: leaders.next(0.01))

            @in_child
            def uses_them():
                assert all(raises(InheritedError, each.__next__) for each in (leaders, watch, pages))
                leaders.close()
                assert held.lost.wait() and held.ended.wait() and "forked" in str(lease.wait_lost())
                assert raises(LostError, lambda: held.txn(success=[Put(name, "")]))
                assert not held.verify() and not lock.release() and not elector.is_leader
                barrier.__exit__(None, None, None)
                elector.stop()
                with client.watch(name + "/", prefix=True) as candidates, elector:
                    next(candidates)
                    assert not elector.is_leader

            assert held.verify() and elector.leadership.verify()
            leaders.close(), pages.close()
    """
    assert run_with(cluster, name, program).count("the elector was started before a fork") == 1
