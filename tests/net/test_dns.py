"""Lookups on real event loops while some of them hang. All are of `localhost`, so none can reach a name server."""

import asyncio
import socket
import threading

import pytest
import uvloop

from raftkv._net import dns
from tests.client import programs

HEALTHY_PORT = 1
FOUND = [(socket.AF_INET, "address")]
on_both_loops = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


@pytest.fixture
def recovered(monkeypatch):
    """Until this event is set, the lookups of all ports but one hang."""
    event = threading.Event()
    earlier = set(threading.enumerate())

    def getaddrinfo(_host, port, *_):
        if port != HEALTHY_PORT:
            event.wait(20)
        return [(socket.AF_INET, 0, 0, "", "address")]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(dns, "SLOW_S", 0)
    yield event
    event.set()
    for thread in set(threading.enumerate()) - earlier:
        if thread.name == "raftkv-resolver":
            thread.join()


def refuse_threads(patch):
    def start(_):
        raise RuntimeError("can't start new thread")

    patch.setattr(threading.Thread, "start", start)


def start_hanging(number):
    return [asyncio.get_running_loop().create_task(dns.look_up("localhost", 2 + each)) for each in range(number)]


@on_both_loops
def test_hanging_names_delay_no_other_name(run, recovered):
    async def scenario():
        hanging = start_hanging(33)  # more than asyncio's executor has threads
        assert (
            await asyncio.wait_for(asyncio.get_running_loop().create_task(dns.look_up("localhost", HEALTHY_PORT)), 10) == FOUND
        )
        assert not any(each.done() for each in hanging)
        recovered.set()
        assert await asyncio.gather(*hanging) == [FOUND] * 33

    run(scenario())


@on_both_loops
def test_reserved_threads_serve_a_process_that_can_start_no_more(run, recovered):
    async def scenario():
        with dns.reserved_threads(), pytest.MonkeyPatch.context() as patch:
            before = set(threading.enumerate())
            assert await dns.look_up("localhost", HEALTHY_PORT) == FOUND
            assert len(set(threading.enumerate()) - before) == dns.RESERVED_THREADS
            refuse_threads(patch)
            (hanging,) = start_hanging(1)
            assert await dns.look_up("localhost", HEALTHY_PORT) == FOUND
            assert not hanging.done()
            queued = start_hanging(9)
            await asyncio.wait(queued, timeout=0.01)
            recovered.set()
            assert await asyncio.gather(hanging, *queued) == [FOUND] * 10

    run(scenario())


@pytest.mark.usefixtures("recovered")
def test_a_client_that_can_start_no_thread_uses_those_of_its_loop():
    async def scenario():
        with pytest.MonkeyPatch.context() as patch:
            refuse_threads(patch)
            return await dns.look_up("127.0.0.1", HEALTHY_PORT)

    assert uvloop.run(scenario()) == [(socket.AF_INET, ("127.0.0.1", HEALTHY_PORT))]


@pytest.mark.slow
@pytest.mark.parametrize("prelude", ["", "import gevent.monkey"], ids=["plain", "gevent without patches"])
def test_a_hanging_name_does_not_delay_the_exit(prelude):
    programs.run(f"""
        {prelude}
        import asyncio, contextlib, socket, threading
        from raftkv._net import dns

        socket.getaddrinfo = lambda *_: threading.Event().wait()
        with contextlib.suppress(TimeoutError):
            asyncio.run(asyncio.wait_for(dns.look_up("localhost", 1), 0.1))
    """)


@pytest.mark.slow
@pytest.mark.parametrize("prelude", ["", "import gevent.monkey; gevent.monkey.patch_all()"], ids=["plain", "gevent"])
def test_a_forked_child_looks_up_names(prelude):
    programs.run(f"""
        import warnings; warnings.simplefilter("ignore")  # Python's about forks
        {prelude}
        import asyncio, os
        from raftkv._net import dns

        assert asyncio.run(dns.look_up("localhost", 1))
        child = os.fork()
        assert asyncio.run(dns.look_up("localhost", 1))
        if not child:
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    """)


@pytest.mark.slow
@pytest.mark.parametrize("patch", ["patch_all()", "patch_all(thread=False)"])
def test_uvloop_looks_up_names_under_monkey_patches(patch):
    programs.run(f"""
        import gevent.monkey; gevent.monkey.{patch}
        import asyncio, os, uvloop
        from raftkv._net import dns

        async def main():
            for _ in range(30):
                assert await asyncio.wait_for(dns.look_up("localhost", 1), 20)
            assert len(os.listdir("/proc/self/fd")) < 50

        uvloop.run(main())
    """)
