"""Runs blocking clients under virtual time, with one thread at a time, so that a test decides the order of all steps.

The client's thread is the scheduler: between two turns of its event loop, it continues each thread whose wait has ended.

    prompt       it runs until it is idle whenever another thread sends it something
    held back    it runs only while all other threads wait
"""

import threading
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from raftkv.client import BlockingClient, blocking, loop_thread, threads
from raftkv.client.owners import REPORT
from raftkv_chaos.sim.machine.loop import VirtualLoop
from tests.client.keys_in_memory import KeysInMemory

HANG_S = 300


class Hang(BaseException):
    """A thread has waited for HANG_S."""


def closed_gate():
    gate = threading.Lock()
    gate.acquire()
    return gate


def run_in_caller(work, _name):
    """For the client's imports."""
    work()
    return threads.Event(lambda: True)


class LockstepLoop(VirtualLoop):
    def __init__(self, *, prompt):
        super().__init__()
        self.prompt = prompt
        self.interruption = bool
        """Called at each step of the client's thread during a wait of the main thread. May return an exception to raise there."""
        self.errors = []
        """Those that no caller has got."""
        self.set_exception_handler(lambda _, context: self.errors.append(context))
        self._gate = closed_gate()
        self._waiting = {}
        self._threads = []
        self._ended_thread = None

    # --- for the other threads

    def wait_until(self, condition, timeout_s=HANG_S):
        """Lets the other threads run. Returns whether the condition has come true."""
        timer = self.call_later(timeout_s, bool)
        gate = closed_gate()
        self._waiting[gate] = lambda: condition() or self.time() >= timer.when()
        self._gate.release()
        gate.acquire()
        timer.cancel()
        return bool(condition())

    def sleep(self, seconds):
        self.wait_until(bool, seconds)

    def start_thread(self, work):
        def run():
            gate.acquire()
            try:
                work()
            except BaseException as error:  # noqa: BLE001
                self.errors.append(error)
            self._threads.remove(thread)
            self._ended_thread = thread
            self._gate.release()

        gate = closed_gate()
        self._waiting[gate] = lambda: True
        thread = threading.Thread(target=run, daemon=True)
        self._threads.append(thread)
        thread.start()

    def join_threads(self, timeout_s):
        """Returns whether all have ended."""
        return self.wait_until(lambda: not self._threads, timeout_s)

    def call_soon_threadsafe(self, callback, *args, context=None):
        self.call_soon(callback, *args, context=context)
        if self.prompt and threads.own_name() != loop_thread.THREAD_NAME:
            self.wait_until(lambda: not self._due)

    def sleep_and_wake(self, timeout_s):
        """Replaces the one function by which the client blocks a thread."""
        woken, errors = [], []
        interruption = self.interruption if threading.current_thread() is threading.main_thread() else bool

        def ends():
            if self._due and not (woken or errors) and (error := interruption()):
                errors.append(error)
            return errors or (woken and not (self.prompt and self._due))

        def sleep():
            if not self.wait_until(ends, HANG_S if timeout_s is None else timeout_s) and timeout_s is None:
                raise Hang
            if errors:
                raise errors.pop()
            return bool(woken)

        return sleep, partial(woken.append, True)

    # --- the client's thread

    def run_forever(self):
        self._gate.acquire()
        super().run_forever()

    def _run_once(self):
        while gate := next((gate for gate, condition in self._waiting.items() if condition()), None):
            del self._waiting[gate]
            gate.release()
            self._gate.acquire()
            if self._ended_thread is not None:  # the client checks whether a poller's thread is alive
                self._ended_thread.join()
        self._run_turns(1)

    def run_freely(self):
        """Ends the lockstep."""
        self.prompt = False
        self._gate.release()


class Cluster(KeysInMemory):
    """Its leases never expire, so a key stays until its client deletes it."""

    def respond(self, call):
        return b"" if call.path == REPORT.path else super().respond(call)

    def blocking_client(self):
        with patch.object(blocking, "Client", lambda *_, **__: self.client()):
            return BlockingClient()


@contextmanager
def lockstep(*, prompt):
    """Gives the blocking clients of the block a thread of their own, and yields its event loop."""
    loop = LockstepLoop(prompt=prompt)
    with patch.object(loop_thread, "OwnLoop", lambda: loop):
        thread = loop_thread.LoopThread()
    with (
        patch.object(loop_thread._HOLDER, "_running", thread),
        # A trace function, unlike a signal handler, can raise just before a `with` block releases this built-in lock.
        patch.object(loop_thread._HOLDER, "_lock", threading.Semaphore(2)),
        patch.object(threads, "_sleep_and_wake", loop.sleep_and_wake),
        patch.object(threads, "start_callback", loop.start_thread),
        patch.object(threads, "start", run_in_caller),
    ):
        try:
            yield loop
        finally:
            thread.run(loop_thread._end_everything())
            loop.stop()
            loop.run_freely()
    thread._ended.wait()
    loop.close()
