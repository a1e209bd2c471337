"""The thread that blocks on the disk, so that the event loop never does.

    event loop                      storage thread
    submit(job, done)   --queue-->  job(), in the order of submission
    done(result)        <--loop---  call_soon_threadsafe

Jobs run one after the other, and their callbacks run on the event loop in the same order. An exception of a job is passed to
its callback like a result. Under uvloop a round trip takes 0.055 ms (p50; p99 0.16), nearly all of it for the two wake-ups,
which is a third of a synced write; in a burst a job costs 1.4 microseconds of CPU. loop.run_in_executor takes 0.077 ms (p99
0.26).
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Protocol

from raftkv.errors import StorageError, UnavailableError
from raftkv.server.threads import block_sigusr1

Done = Callable[[Any], None]
_Job = tuple[Callable[[], object], Done]

DEFAULT_LIMIT = 1024
NO_THREAD = "raftkv: cannot start a thread: the limit of processes (ulimit -u) or of memory is reached"
HANG_S = 10.0
"""How long `stop` waits for a single job. Writes that are lost when it gives up were never acknowledged."""


class StorageExecutor(Protocol):
    """Runs blocking jobs in order. All methods are for the event loop's thread."""

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Runs `job` after all earlier ones. `done` gets its result or its exception."""
        ...

    def submit_background[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Runs a job that may take minutes, concurrently with the others. The end of the process does not wait for it.

        If no thread can be started for it, `done` gets an UnavailableError.
        """
        ...

    def full(self) -> bool:
        """Whether the queue is full. Then the caller must wait, because `submit` rejects more jobs."""
        ...

    async def stop(self) -> None:
        """Stops after all submitted jobs. Idempotent.

        Raises:
            StorageError: the disk hangs.
        """
        ...


class StorageThread:
    """The storage thread of one node. Create and use it on a running event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, limit: int = DEFAULT_LIMIT, hang_s: float = HANG_S) -> None:
        self._loop = loop
        self._hang_s = hang_s
        self._limit = limit
        self._waiting = 0
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._stopped: asyncio.Future[None] | None = None
        # A daemon thread, so that a disk that hangs does not keep the process from ending.
        # Not `_thread`: mypyc would name it __thread, which is a keyword of C.
        self._worker = threading.Thread(target=self._run, name="raftkv-storage", daemon=True)
        self._worker.start()

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        assert self._stopped is None, "no jobs after stop"
        assert self._waiting < self._limit, "the caller holds back when the queue is full"
        self._waiting += 1
        self._jobs.put((job, done))

    def submit_background[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            block_sigusr1()
            result: Any = result_or_exception(job)
            with suppress(RuntimeError):  # the loop may be closed already, as below
                self._loop.call_soon_threadsafe(done, result)

        try:
            threading.Thread(target=run, name="raftkv-storage-aside", daemon=True).start()
        except RuntimeError:
            self._loop.call_soon(done, UnavailableError(NO_THREAD))

    def full(self) -> bool:
        return self._waiting >= self._limit

    async def stop(self) -> None:
        if self._stopped is None:
            self._stopped = self._loop.create_future()
            self._jobs.put(None)
        while not self._stopped.done():
            waiting = self._waiting
            await asyncio.wait([self._stopped], timeout=self._hang_s)
            if not self._stopped.done() and self._waiting == waiting:
                raise StorageError(f"the disk does not respond: a write has been waiting for {self._hang_s:g} s")
        self._worker.join()

    def _run(self) -> None:
        block_sigusr1()
        get, post, finish = self._jobs.get, self._loop.call_soon_threadsafe, self._finish
        # The loop may close first if the process ends early.
        with suppress(RuntimeError):
            while (item := get()) is not None:
                job, done = item
                post(finish, done, result_or_exception(job))
            post(self._notify_stopped)

    def _finish(self, done: Done, result: object) -> None:
        self._waiting -= 1
        done(result)

    def _notify_stopped(self) -> None:
        assert self._stopped is not None
        if not self._stopped.done():
            self._stopped.set_result(None)


class InlineExecutor:
    """The simulator's storage thread: each job runs on the event loop, one turn after its submission, in the same order."""

    def __init__(self, call_soon: Callable[..., object], *, limit: int = DEFAULT_LIMIT) -> None:
        self._call_soon = call_soon
        self._limit = limit
        self._waiting = 0
        self._stopped = False
        self._killed = False

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        assert not self._stopped, "no jobs after stop"
        assert self._waiting < self._limit, "the caller holds back when the queue is full"
        self._waiting += 1
        self._call_soon(self._run, job, done)

    def submit_background[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self.submit(job, done)

    def full(self) -> bool:
        return self._waiting >= self._limit

    async def stop(self) -> None:
        self._stopped = True
        while self._waiting and not self._killed:
            turn = asyncio.get_running_loop().create_future()
            self._call_soon(turn.set_result, None)
            await turn

    def kill(self) -> None:
        """The process is killed: pending jobs never run, and no callback is called."""
        self._stopped = self._killed = True

    def _run(self, job: Callable[[], object], done: Done) -> None:
        if self._killed:
            return
        result = result_or_exception(job)
        self._waiting -= 1
        done(result)


def result_or_exception(job: Callable[[], object]) -> object:
    """Returns the result or the exception of `job`. Both are for the callback, because nothing would handle an exception on
    this thread.
    """
    try:
        return job()
    except BaseException as error:  # noqa: BLE001 - see above
        return error
