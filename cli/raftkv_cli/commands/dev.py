"""`raftkv dev`: a cluster on this machine. Each node is a process, which is restarted if it dies.

The data directory is kept, so the next `raftkv dev` continues with the same data. The nodes are stopped however this process ends:
otherwise they would block the ports and the data of the next run.
"""

import asyncio
import fcntl
import logging
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import click

from raftkv.client import Client
from raftkv.embed import Member
from raftkv.embed.process import Process
from raftkv.errors import ConfigError, NotAllowedError, RaftKVError
from raftkv.testing.servers import reports_leadership
from raftkv_cli.command import Command
from raftkv_cli.options.parameter_types import Number, PathType

FIRST_PORT = 2379
PORT_STEP = 10_000
"""Without --base-port the client ports are 2379, 22379, 32379, ..., as in etcd's own examples."""
MAX_NODES = 5
POLL_INTERVAL_S = 0.5


@dataclass(frozen=True, slots=True)
class DevNode:
    """One process of the cluster."""

    name: str
    client_port: int
    peer_port: int

    @property
    def endpoint(self) -> str:
        """The address for clients."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def peer_url(self) -> str:
        """The URL for the other nodes."""
        return f"http://127.0.0.1:{self.peer_port}"


def layout(count: int, base_port: int | None) -> list[DevNode]:
    """Returns the nodes n1, n2, ... with etcd's usual ports, or with adjacent ones from `base_port` on."""
    if base_port is not None:
        return [DevNode(f"n{i + 1}", base_port + 2 * i, base_port + 2 * i + 1) for i in range(count)]
    firsts = [FIRST_PORT, *(FIRST_PORT + PORT_STEP * (i + 1) for i in range(1, count))]
    return [DevNode(f"n{i + 1}", port, port + 1) for i, port in enumerate(firsts)]


class DevMember(Member):
    """Prints its events, and takes settings from the variables RAFTKV_*, as `raftkv serve` does."""

    process_type = Process

    def __init__(self, node: DevNode, nodes: list[DevNode], data_dir: Path) -> None:
        first = ",".join(f"{other.name}={other.peer_url}" for other in nodes)
        super().__init__(
            node.endpoint,
            [other.endpoint for other in nodes],
            data_dir=data_dir / "logs" / node.name,
            cluster="raftkv-dev",
            options={"name": node.name, "data-dir": data_dir / node.name, "initial-cluster": first},
        )

    def report(self, level: int, text: str) -> None:
        if level < logging.ERROR:  # a failure ends `raftkv dev` with that text
            _print_line(f"{self.name} | {text}")


@contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Locks the data directory. Raises ConfigError if another `raftkv dev` uses it."""
    data_dir.mkdir(parents=True, exist_ok=True)
    with (data_dir / "dev.lock").open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise ConfigError(f"--data-dir: {data_dir} is in use by another `raftkv dev`") from error
        yield


def check_layout(nodes: list[DevNode], data_dir: Path) -> None:
    """Raises ConfigError if the data belongs to nodes that would not run, because those that do would wait for them for ever."""
    record = data_dir / "nodes"
    urls = [node.peer_url for node in nodes]
    known = record.read_text().split() if record.exists() else []
    if known != urls[: len(known)]:
        options = f"--nodes {len(known)}"
        if known != [node.peer_url for node in layout(len(known), None)]:
            options += f" --base-port {int(known[0].rpartition(':')[2]) - 1}"
        raise ConfigError(
            f"--data-dir: the data in {data_dir} is that of {options}: use these, another --data-dir, or delete it"
        )
    record.write_text("\n".join(urls) + "\n")


def check_ports(nodes: list[DevNode]) -> None:
    """Raises ConfigError if a port is in use, because otherwise the leader of another cluster could be shown."""
    for port in (port for node in nodes for port in (node.client_port, node.peer_port)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            raise ConfigError(
                f"--base-port: cannot listen on 127.0.0.1:{port}: {error.strerror}; is another `raftkv dev` running?"
            ) from error


class DevCluster:
    """Starts and restarts the node processes, and prints changes of the leader."""

    def __init__(self, nodes: list[DevNode], data_dir: Path) -> None:
        self._nodes = nodes
        self._members = [DevMember(node, nodes, data_dir) for node in nodes]
        self._stopping = asyncio.Event()

    async def run(self) -> None:
        """Restarts nodes that end, until SIGINT or SIGTERM.

        Raises:
            ConfigError: a node rejects its settings.
        """
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is not signal.SIG_IGN:  # under nohup
                loop.add_signal_handler(number, self._stopping.set)
        try:
            for member in self._members:
                member.start()
            await self._show_leader()
            _print_line("stopping ...")
        finally:
            await asyncio.gather(*(asyncio.to_thread(member.stop) for member in self._members))

    async def _show_leader(self) -> None:
        known, is_denied = "", False
        async with Client([node.endpoint for node in self._nodes]) as client:
            while not self._stopping.is_set():
                for member in self._members:
                    if member.failure is not None:
                        raise member.failure
                try:
                    leader = await _leader(None if is_denied else client, self._nodes)
                except NotAllowedError:  # each further denial would print an audit line
                    is_denied = True
                    continue
                if leader != known:
                    _print_line(f"leader | {leader or 'none'}")
                    known = leader
                await self._pause(POLL_INTERVAL_S)

    async def _pause(self, seconds: float) -> None:
        """Sleeps, or returns early when the cluster stops."""
        try:
            await asyncio.wait_for(self._stopping.wait(), seconds)
        except TimeoutError:
            return


def _print_line(text: str) -> None:
    """Prints a line. Errors are ignored: if the terminal was closed, the nodes must still be stopped."""
    with suppress(OSError):
        click.echo(text)


async def _leader(client: Client | None, nodes: list[DevNode]) -> str:
    """Returns the name of the leader, or an empty string. Without a client it reads the metrics, which need no user."""
    for node in nodes:
        if client is None:
            if await asyncio.to_thread(reports_leadership, node.endpoint):
                return node.name
            continue
        try:
            status = await client.status(node.endpoint, timeout=POLL_INTERVAL_S)
        except NotAllowedError:
            raise
        except RaftKVError:
            continue
        if status.leader == status.header.member_id:
            return node.name
    return ""


@click.command(
    cls=Command,
    examples="""
    raftkv dev
    raftkv dev --nodes 5 --base-port 4000 --data-dir /tmp/cluster
    """,
)
@click.option("--nodes", "count", type=Number(1, MAX_NODES), default=3, show_default=True, help="Number of members.")
@click.option(
    "--base-port",
    type=Number(1024, 65_000),
    help="First port; each member uses two. Default: 2379, 22379, 32379, ... for clients and the next port for peers.",
)
@click.option(
    "--data-dir",
    type=PathType(file_okay=False),
    default=Path("dev-data"),
    show_default=True,
    help="Directory for the data of the members, which is kept.",
)
def dev(count: int, base_port: int | None, data_dir: Path) -> None:
    """Run a small cluster on this machine."""
    nodes = layout(count, base_port)
    with locked(data_dir):
        check_ports(nodes)
        check_layout(nodes, data_dir)
        click.echo(f"{count} member{'s' * (count > 1)}, data in {data_dir}. Stop with Ctrl-C. Try, in another terminal:")
        click.echo(f"  raftkv --endpoints {','.join(node.endpoint for node in nodes)} member list")
        click.echo(f"Dashboard: http://{nodes[0].endpoint}/ui")
        asyncio.run(DevCluster(nodes, data_dir).run())
