"""The connection between torch's agent and a worker whose process stays from world to world.

    worker                          agent
    hello       -->                 once, with its local rank
    stopped     -->                 after a planned stop, in place of an exit with 0
                <--     end         its world has ended: abort the collectives, and offer the state to the cluster
                <--     world       the variables and log files that a new process would get
                <--     (closed)    there is no next world for this worker: end as a worker that does not stay

Each message is a line of JSON. The address is in Linux's abstract namespace, so a killed agent leaves no file.
"""

import json
import os
import socket
import sys
from contextlib import suppress
from typing import Any

from raftkv.client.jobs.relay_frames import user_of

ADDRESS = "RAFTKV_AGENT_LINK"
"""The variable with the agent's address and the worker's local rank."""
HELLO, STOPPED, END, WORLD = "hello", "stopped", "end", "world"

Message = dict[str, Any]


class Link:
    """One end of the connection."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(True)
        self._socket = connection
        self._received = b""
        self.closed = False
        """Whether `receive` has found the end of the connection."""

    def send(self, kind: str, **fields: Any) -> None:
        """Does nothing if the other end is closed."""
        with suppress(OSError):
            self._socket.sendall(json.dumps({"kind": kind, **fields}).encode() + b"\n")

    def receive(self, *, wait: bool = True) -> Message | None:
        """Returns None if the connection is closed, or without `wait` if no message has arrived."""
        while b"\n" not in self._received:
            try:
                data = self._socket.recv(65536, 0 if wait else socket.MSG_DONTWAIT)
            except BlockingIOError:
                return None
            except OSError:
                data = b""
            if not data:
                self.closed = True
                return None
            self._received += data
        line, _, self._received = self._received.partition(b"\n")
        with suppress(ValueError):
            if isinstance(message := json.loads(line), dict) and "kind" in message:
                return message
        self.closed = True  # another program has connected
        return None

    def close(self) -> None:
        """Also ends a `receive` of another thread, and the copies of the socket in forked processes."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


def connect_to_agent() -> Link | None:
    """Returns None if this process has no agent that keeps workers."""
    name, _, local_rank = os.environ.get(ADDRESS, "").partition("/")
    if not name:
        return None
    connection = socket.socket(socket.AF_UNIX)
    link = Link(connection)
    try:
        connection.connect(f"\0{name}")
    except OSError:
        link.close()
        return None
    link.send(HELLO, local_rank=int(local_rank))
    return link


class WorkerLinks:
    """The agent's ends, by local rank. No method blocks."""

    def __init__(self) -> None:
        assert sys.platform == "linux"
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind("")  # the kernel chooses a name
        self._listener.listen(socket.SOMAXCONN)
        self._listener.setblocking(False)
        self._name = self._listener.getsockname()[1:].decode()
        self._unnamed: list[Link] = []
        self.links: dict[int, Link] = {}
        self.stopped: set[int] = set()
        """The workers that wait after a planned stop."""

    def environment(self, local_rank: int) -> dict[str, str]:
        """For a worker."""
        return {ADDRESS: f"{self._name}/{local_rank}"}

    def poll(self) -> None:
        """Accepts connections, and reads what has arrived."""
        with suppress(OSError):
            while True:
                connection = self._listener.accept()[0]
                if user_of(connection) == os.geteuid():
                    self._unnamed.append(Link(connection))
                else:
                    connection.close()
        for link in list(self._unnamed):
            if (hello := link.receive(wait=False)) is not None:
                self._unnamed.remove(link)
                self.drop(hello["local_rank"])
                self.links[hello["local_rank"]] = link
            elif link.closed:
                self._unnamed.remove(link)
                link.close()
        self.stopped |= {local_rank for local_rank, link in self.links.items() if link.receive(wait=False) is not None}
        for local_rank in [local_rank for local_rank, link in self.links.items() if link.closed]:
            self.drop(local_rank)

    def drop(self, local_rank: int) -> None:
        """Closes the connection of a worker, if it has one."""
        self.stopped.discard(local_rank)
        if (link := self.links.pop(local_rank, None)) is not None:
            link.close()

    def close(self) -> None:
        """Closes all connections, and accepts no more."""
        self._listener.close()
        for link in (*self._unnamed, *self.links.values()):
            link.close()
        self._unnamed, self.links, self.stopped = [], {}, set()
