"""Calls at unusual moments: in signal handlers, in destructors, and at the end of the program."""

import pytest

from tests.client.programs import run
from tests.client.targets import at_raftkv

pytestmark = [pytest.mark.slow, at_raftkv]


@pytest.mark.parametrize("leave", ["client.close()", "held.__exit__(None, None, None)", "lease.__exit__(None, None, None)"])
def test_a_destructor_may_end_what_the_program_used(endpoint: str, prefix: str, leave: str) -> None:
    run(f"""
        from raftkv.client import BlockingClient

        class Service:
            def __init__(self):
                self.client = BlockingClient({endpoint!r}, timeout=30.0)
                self.held = self.client.lock("{prefix}lock").acquire()
                self.lease = self.client.lease(60)
                self.lease.open()

            def __del__(self):
                self.{leave}

        service = Service()  # a global, which is destroyed when no thread can be started any more
    """)


def test_daemon_threads_end_with_the_program(endpoint: str, prefix: str) -> None:
    run(f"""
        import threading
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        begun = threading.Barrier(5)

        def watch():
            with client.watch("{prefix}", prefix=True) as changes:
                begun.wait()
                next(changes)

        def lock():
            begun.wait()
            client.lock("{prefix}taken").acquire()

        def take():
            begun.wait()
            with client.queue("{prefix}queue").take():
                pass

        def write():
            begun.wait()
            while True:
                client.put("{prefix}key", "value")

        client.lock("{prefix}taken").acquire()
        for work in (watch, lock, take, write):
            threading.Thread(target=work, daemon=True).start()
        begun.wait()
        client.get("{prefix}key")
    """)


@pytest.mark.parametrize("moment", [0.0005, 0.002, 0.01, 0.05])
def test_a_signal_handler_may_interrupt_the_first_call_and_use_the_client(endpoint: str, prefix: str, moment: float) -> None:
    output = run(f"""
        import signal
        from raftkv.client import BlockingClient

        client = BlockingClient({endpoint!r}, timeout=30.0)
        done = []

        def stop(*_):
            client.put("{prefix}service", "stopping")
            done.append(client.get("{prefix}service").value)

        signal.signal(signal.SIGALRM, stop)
        signal.setitimer(signal.ITIMER_REAL, {moment})
        client.get("{prefix}other")
        while not done:
            client.get("{prefix}other")
        print(done)
    """)
    assert output == "[b'stopping']\n"


def test_the_first_call_does_not_log_in_the_thread_that_signal_handlers_interrupt(endpoint: str) -> None:
    output = run(f"""
        import logging, threading
        from raftkv.client import BlockingClient

        threads = set()
        logging.getLogger("asyncio").setLevel(logging.DEBUG)
        logging.getLogger("asyncio").addFilter(lambda record: threads.add(record.threadName))
        BlockingClient({endpoint!r}, timeout=30.0).get("a")
        print(threads)
    """)
    assert output == "{'raftkv-client'}\n"


def test_the_garbage_collector_may_close_clients_on_any_thread(endpoint: str) -> None:
    run(f"""
        import gc
        from raftkv.client import BlockingClient

        class Service:
            def __init__(self):
                self.client = BlockingClient({endpoint!r}, timeout=30.0)
                self.client.get("a")
                self.me = self

            def __del__(self):
                self.client.close()

        gc.set_threshold(50)
        for _ in range(50):
            Service()
    """)


def test_debug_logs_of_a_program_have_no_headers(endpoint: str) -> None:
    output = run(f"""
        import logging, sys
        logging.basicConfig(level=logging.DEBUG, stream=sys.stdout)
        from raftkv.client import BlockingClient

        with BlockingClient({endpoint!r}, timeout=30.0) as client, client.lock("a"):
            logging.getLogger().handlers[0].flush()
    """)
    assert "hpack" not in output


def test_the_end_is_quiet_after_the_client_has_used_a_pooled_thread(endpoint: str) -> None:
    run("""
        import asyncio
        from raftkv.client.loop_thread import loop_thread

        loop_thread().run(asyncio.to_thread(int))  # as the lookup of a name does
    """)
