"""Three nodes of Debian's ZooKeeper on 127.0.0.1, with the settings of its sample configuration. Each write is synced."""

import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

from benchmarks.load import ToolMissingError
from raftkv._runtime.clock import SystemClock
from raftkv.embed.process import Process
from raftkv.errors import NotReadyError
from raftkv.testing.ports import Ports
from raftkv.testing.servers import POLL_S, READY_TIMEOUT_S

JAR = Path("/usr/share/java/zookeeper.jar")
MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
SETTINGS = """\
tickTime=2000
initLimit=10
syncLimit=5
admin.enableServer=false
clientPortAddress=127.0.0.1
"""
CLOCK = SystemClock()


@contextmanager
def zookeeper(directory: Path, size: int) -> Iterator[list[str]]:
    """Runs a new cluster. Yields its endpoints, the leader's first."""
    if not JAR.exists() or find_spec("kazoo") is None:
        raise ToolMissingError("ZooKeeper and its client are needed: apt-get install zookeeper; pip install kazoo")
    with Ports() as ports, ExitStack() as stack:
        directory.mkdir()
        stack.callback(shutil.rmtree, directory)
        members = "".join(f"server.{number}=127.0.0.1:{ports.take()}:{ports.take()}\n" for number in range(1, size + 1))
        client_ports = [ports.take() for _ in range(size)]
        for number, port in enumerate(client_ports, 1):
            data = directory / str(number)
            data.mkdir()
            (data / "myid").write_text(str(number))
            (data / "zoo.cfg").write_text(f"{SETTINGS}{members}dataDir={data}\nclientPort={port}\n")
            process = Process(f"ZooKeeper {number}", ["java", "-cp", str(JAR), MAIN, str(data / "zoo.cfg")], log=data / "log")
            process.start()
            stack.callback(process.end)
        modes = {port: _wait_for_mode(port) for port in client_ports}
        yield [f"127.0.0.1:{port}" for port in sorted(modes, key=lambda port: modes[port] != "leader")]


def _wait_for_mode(port: int) -> str:
    """Returns "leader" or "follower". A node's response to `srvr` has a mode once it serves clients."""
    deadline = CLOCK.now() + READY_TIMEOUT_S
    while CLOCK.now() < deadline:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 1) as connection, connection.makefile() as lines:
            connection.sendall(b"srvr")
            for line in lines:
                if line.startswith("Mode: "):
                    return line.split()[1]
        time.sleep(POLL_S)
    raise NotReadyError(f"ZooKeeper at port {port} serves no clients after {READY_TIMEOUT_S:g} s")
