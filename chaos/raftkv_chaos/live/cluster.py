"""The nodes of a live run: server processes behind proxies, each with a folder.

folder/<name>/data      the server's data
folder/<name>/log       its output
folder/<name>/control   the settings of its clocks and its disk (`preload`)
"""

import asyncio
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random

from raftkv._runtime.clock import Clock
from raftkv.client import Client
from raftkv.embed.process import Process
from raftkv.errors import RaftKVError
from raftkv.testing.servers import Node
from raftkv_chaos.live import power
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.namespaces import Namespaces
from raftkv_chaos.live.network import Network, NodePorts, RelayNetwork
from raftkv_chaos.live.preload import Control, PreloadError, build
from raftkv_chaos.live.target import Target

READY_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.05


class LiveNode(Node):
    """A server behind proxies: `endpoint` and `peer_url` are theirs."""

    def __init__(self, name: str, folder: Path, ports: NodePorts, control: Control | None) -> None:
        super().__init__(name, directory=folder, client_port=ports.client_relay, peer_port=ports.peer_relay, host=ports.host)
        self.data, self.log = folder / "data", folder / "log"
        self.ports = ports
        self.control = control
        self.paused = False
        self.removed = False
        """Whether it is temporarily removed from the cluster, so that its process need not run."""
        self.exits: list[str] = []
        """How its processes ended, until the CrashMonitor takes that."""
        self._launched: Process | None = None

    def options(self, initial_cluster: str, state: str = "new") -> dict[str, str]:
        host, client, peer = self.ports.host, self.ports.client, self.ports.peer
        listening = {"listen-client-urls": f"http://{host}:{client}", "listen-peer-urls": f"http://{host}:{peer}"}
        return super().options(initial_cluster, state) | listening

    @property
    def running(self) -> bool:
        """Whether its process exists."""
        return self.process.running

    def launch(self) -> None:
        """Starts the process."""
        self.note_exit()
        self.process.start()
        self._launched = self.process

    def note_exit(self) -> None:
        """Adds to `exits` if the process has ended by itself. The exit of a removed member is no crash."""
        if self._launched is None or self._launched.running:
            return
        status = self._launched.wait_for_end(0)
        self._launched = None
        if not self.removed:
            self.exits.append(f"exited with status {status}" if status >= 0 else f"ended by signal {-status}")

    def kill(self) -> None:
        """Ends the process with SIGKILL, also if it is paused."""
        if self.running:
            self.process.kill()
            self._launched = None
            self.exits.append("killed by an injected fault")
        self.paused = False

    def pause(self) -> None:
        """Suspends the process with SIGSTOP."""
        if self.running and not self.paused:
            self.process.pause()
            self.paused = True

    def resume(self) -> None:
        """Continues the process."""
        if self.running and self.paused:
            self.process.resume()
        self.paused = False

    def lose_power(self, rng: Random) -> int:
        """Kills the node and discards unsynced data. Returns the number of lost bytes."""
        self.kill()
        assert self.control is not None
        return power.fail(self.data, self.control.journal, rng)


class LiveCluster:
    """All nodes of a run."""

    def __init__(
        self, target: Target, folder: Path, *, size: int, clock: Clock, rng: Random, options: Sequence[str], namespaces: bool
    ) -> None:
        """Raises LiveError if network namespaces were requested but are not available."""
        self.target = target
        folder.mkdir(parents=True)
        self.folder = folder
        self.clock = clock
        self.network: Network = Namespaces(rng) if namespaces else RelayNetwork(rng, self._running)
        self.no_preload_reason = "" if target.uses_libc else f"{target.name} is a Go program, which does not use the C library"
        self._options = options
        self._library = self._build() if target.uses_libc else None
        self.nodes = [self._node(f"n{number}") for number in range(1, size + 1)]
        initial_cluster = ",".join(f"{node.name}={node.peer_url}" for node in self.nodes)
        for node in self.nodes:
            self.set_command(node, initial_cluster, "auto" if target.replaces_itself else "new")

    def __getitem__(self, name: str) -> LiveNode:
        return next(node for node in self.nodes if node.name == name)

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all nodes."""
        return [node.endpoint for node in self.nodes]

    def set_command(self, node: LiveNode, cluster: str, state: str) -> None:
        """Sets the command line for the node's next starts."""
        flags = [f"--{name}={value}" for name, value in node.options(cluster, state).items()]
        command = [*self.network.command(node.name), *self.target.program, *flags, *self.target.options, *self._options]
        environment = None if node.control is None else node.control.environment
        node.process = Process(f"{self.target.name} {node.name}", command, log=node.log, environment=environment)

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        """Starts proxies and nodes, and waits until each node serves a linearizable read.

        Raises:
            LiveError: a node did not in time.
        """
        for node in self.nodes:
            ports = node.ports
            peer, client = (ports.peer_relay, ports.peer), (ports.client_relay, ports.client)
            await self.network.forward(node.name, peer=peer, client=client, tasks=tasks)
            node.launch()
        for node in self.nodes:
            if not await self.responds_within(node, READY_TIMEOUT_S):
                raise LiveError(f"{node.name} did not start:\n{node.process.log_tail(20)}")

    async def responds_within(self, node: LiveNode, seconds: float) -> bool:
        """Polls a node until it serves a linearizable read. False if it exits or the time is over."""
        deadline = self.clock.now() + seconds
        async with Client(node.endpoint, timeout=1.0, dial_timeout=0.5) as client:
            while self.clock.now() < deadline and node.running:
                try:
                    await client.range(b"\0", limit=1, keys_only=True)
                except RaftKVError:
                    await asyncio.sleep(POLL_INTERVAL_S)
                else:
                    return True
        return False

    async def all_respond(self) -> bool:
        """Returns whether all nodes respond, so that one of them may lose its data."""
        return all([node.running and await self.responds_within(node, 1.0) for node in self.nodes])

    def restart(self, nodes: Sequence[LiveNode] | None = None) -> None:
        """Restarts the stopped nodes that belong to the cluster, and continues paused ones. None: all nodes."""
        for node in self.nodes if nodes is None else nodes:
            node.resume()
            if not node.running and not node.removed:
                node.launch()

    async def leader(self) -> LiveNode | None:
        """Returns the node that reports itself as the leader of the latest term, if any."""
        found: list[tuple[int, LiveNode]] = []
        for node in self.nodes:
            if not node.running or node.paused:
                continue
            async with Client(node.endpoint, timeout=0.3, dial_timeout=0.3, wait_for_ready=False) as client:
                try:
                    status = await client.status(node.endpoint)
                except RaftKVError:
                    continue
            if status.leader == status.header.member_id:
                found.append((status.raftTerm, node))
        return max(found, key=lambda item: item[0])[1] if found else None

    def stop(self) -> None:
        """Ends all processes that this cluster started."""
        for node in self.nodes:
            node.process.end()
        self.network.stop()

    def delete_data(self) -> None:
        """Deletes the servers' data but keeps their logs."""
        for node in self.nodes:
            shutil.rmtree(node.data, ignore_errors=True)

    def _node(self, name: str) -> LiveNode:
        folder = self.folder / name
        folder.mkdir(parents=True)
        ports = self.network.add_node(name)
        control = None
        if self._library is not None:
            control = Control(self._library, folder=folder, data=folder / "data", clock=self.clock)
        return LiveNode(name, folder, ports, control)

    def _build(self) -> Path | None:
        try:
            return build(self.folder)
        except PreloadError as error:
            self.no_preload_reason = str(error)
            return None

    def _running(self) -> Mapping[str, int]:
        return {node.name: node.process.pid for node in self.nodes if node.running}
