"""The agent's connections to the observers inside its workers (raftkv.training.observer). Needs Linux."""

import os
import re
import select
import socket
import sys
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from raftkv._runtime.clock import SystemClock
from raftkv.client.jobs.relay_frames import user_of
from raftkv.client.jobs.samples import Samples
from raftkv.client.jobs.tracks import Track
from raftkv.training.observer import sitecustomize as observer

MAX_PACKET_BYTES = 1 << 17
CLOCK = SystemClock()


class Raised(NamedTuple):
    """An exception of a worker."""

    kind: str
    message: str
    place: str
    file: str = ""
    """That of the innermost call."""


class Observation(NamedTuple):
    """The main thread of a worker at one moment."""

    at: float
    """Seconds since 1970."""
    exiting: bool
    stack: str
    uncaught: bool
    chain: list[Raised]
    """The last exception first."""
    threads: str = ""
    """On request: the stacks of its other threads."""


class Observers:
    """Workers are local ranks. Any thread may call the methods."""

    def __init__(self, listener: socket.socket | None = None) -> None:
        """`listener`: that of an agent that has ended. Its observers connect to it once more."""
        if listener is None:
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            listener.bind("")  # the kernel chooses a name
            listener.listen(socket.SOMAXCONN)
        self.listener = listener
        self.listener.setblocking(False)
        self._name = self.listener.getsockname()[1:].decode()
        self._lock = threading.Lock()
        self._connections: dict[socket.socket, int | None] = {}
        """With their workers, once those have sent their numbers."""
        self._seen: dict[int, Observation] = {}
        self._tracks: dict[int, Track] = {}
        self._polled: set[int] = set()
        """The workers that have not answered their last poll."""
        self._samples: dict[int, Samples] = {}
        self._waits: dict[int, str | None] = {}
        """None: a request is open."""
        self.lacks_any = False
        """Whether a worker has been started that can have no observer."""

    def expect(
        self, worker: int, program: str, environment: dict[str, str], arguments: Collection[object] = ()
    ) -> dict[str, str]:
        """Forgets the last process of a worker, and returns the further variables of the next.

        Other programs than Python get none, because a shell script may build its own PYTHONPATH from the one that it finds.
        """
        with self._lock:
            self._receive()
            self._seen.pop(worker, None)
            self._tracks.pop(worker, None)
            for connection in self._connections_of([worker]):
                self._drop(connection)
        is_python = program == sys.executable or re.fullmatch(r"python(3[\d.]*)?", Path(program).name)
        flags = takewhile(lambda each: each.startswith("-"), map(str, arguments))
        if not is_python or any(re.fullmatch(r"-[bBOPqsuEIS]*[EIS]\w*", each) for each in flags):
            self.lacks_any = True
            return {}  # the observer would not run, so its variables would stay
        return observer.additions(environment, f"{self._name}/{worker}")

    def forget_tracks(self) -> None:
        """For a new world, in which workers may have stayed."""
        with self._lock:
            self._receive()
            self._tracks = {}

    def poll(self) -> dict[int, Track]:
        """Requests the counters of all workers, and returns what they have answered so far. Does not block."""
        with self._lock:
            self._receive()
            for connection, worker in self._connections.items():
                if worker is None or (worker in self._seen and self._seen[worker].exiting):
                    continue
                if worker not in self._polled:
                    with suppress(OSError):
                        connection.send(observer.POLL)
                        self._polled.add(worker)
                elif worker in self._tracks:
                    self._tracks[worker] = self._tracks[worker].unanswered()
            return dict(self._tracks)

    def sample(self, samples: dict[int, Samples]) -> None:
        """Requests one more of each of these workers, and adds the answers as they arrive. Does not block."""
        with self._lock:
            self._receive()
            self._samples = samples
            for connection, worker in self._connections.items():
                if worker is not None and worker in samples and not samples[worker].is_requested:
                    with suppress(OSError):
                        connection.send(observer.SAMPLE)
                        samples[worker].is_requested = True

    def tracks(self) -> dict[int, Track]:
        """Of the workers that have ever answered."""
        with self._lock:
            return dict(self._tracks)

    def observe(self, running: Collection[int], timeout_s: float, request: bytes = observer.STACK) -> dict[int, Observation]:
        """Returns the last words of the workers that have exited, and the state of those that respond in time.

        With the request RECORDER, the tracks also get what gloo's flight recorder has.
        """
        with self._lock:
            self._receive()
            self._seen = {worker: each for worker, each in self._seen.items() if each.exiting}
            for connection in self._connections_of(set(running) - self._seen.keys()):
                with suppress(OSError):
                    connection.send(request)
        self._await_answers(lambda: set(running) - self._seen.keys(), timeout_s)
        with self._lock:
            return dict(self._seen)

    def waits(self, running: Collection[int], timeout_s: float) -> dict[int, str]:
        """Returns the results of raftkv.training.observer.waits, of the workers that respond in time. One that is exiting still works."""
        with self._lock:
            self._receive()
            exiting = {worker: "" for worker in running if worker in self._seen and self._seen[worker].exiting}
            self._waits = {worker: None for worker, each in self._waits.items() if each is None and worker in running}
            for connection, worker in self._connections.items():
                if worker is not None and worker in running and worker not in {*self._waits, *exiting}:
                    with suppress(OSError):
                        connection.send(observer.WAIT)
                        self._waits[worker] = None
        self._await_answers(lambda: [worker for worker, each in self._waits.items() if each is None], timeout_s)
        with self._lock:
            return {worker: each for worker, each in self._waits.items() if each is not None} | exiting

    def _await_answers(self, awaited: Callable[[], Collection[int]], timeout_s: float) -> None:
        deadline = CLOCK.now() + timeout_s
        while True:
            poller = select.poll()
            with self._lock:
                self._receive()
                silent = self._connections_of(awaited())
                left_s = deadline - CLOCK.now()
                if not silent or left_s <= 0:
                    return
                for connection in silent:
                    poller.register(connection, select.POLLIN)
            poller.poll(1000 * left_s)

    def close(self) -> None:
        """Idempotent."""
        with self._lock:
            self.listener.close()
            for connection in list(self._connections):
                self._drop(connection)

    def _connections_of(self, workers: Collection[int]) -> list[socket.socket]:
        return [connection for connection, worker in self._connections.items() if worker in workers]

    def _receive(self) -> None:
        with suppress(OSError):
            while True:
                connection = self.listener.accept()[0]
                connection.setblocking(False)
                self._connections[connection] = None
                if user_of(connection) != os.geteuid():
                    self._drop(connection)
        for connection in list(self._connections):
            if not self._read(connection):
                self._drop(connection)

    def _read(self, connection: socket.socket) -> bool:
        """Returns whether the connection is still open."""
        while True:
            try:
                packet = connection.recv(MAX_PACKET_BYTES).decode()
                worker = self._connections[connection]
                if worker is None:
                    self._connections[connection] = int(packet)
                else:
                    self._take(worker, packet)
            except BlockingIOError:
                return True
            except ConnectionResetError:  # it has exited before it read a request, and its packets follow
                continue
            except OSError, ValueError:  # also for the empty packet at the end
                return False

    def _take(self, worker: int, packet: str) -> None:
        at, state, reading, *rest = packet.split("\0")
        if state == observer.WAITED:
            self._waits[worker] = reading
            return
        if state == observer.SAMPLED:
            if worker in self._samples:
                self._samples[worker].add(float(at), reading, *rest)
            return
        if reading:
            self._tracks[worker] = self._tracks.get(worker, Track()).after(reading, CLOCK.now())
        if state == observer.POLLED:
            self._polled.discard(worker)
            return
        stack, threads, caught, *texts = rest
        chain = [Raised(*each) for each in zip(texts[::4], texts[1::4], texts[2::4], texts[3::4], strict=True)]
        if worker not in self._seen or not self._seen[worker].exiting:
            self._seen[worker] = Observation(
                float(at), state == observer.EXITING, stack, caught == observer.UNCAUGHT, chain, threads
            )

    def _drop(self, connection: socket.socket) -> None:
        if (worker := self._connections.pop(connection)) is not None:
            self._polled.discard(worker)
            self._waits.pop(worker, None)
        connection.close()
