"""Clusters of real server processes, with the same interface for etcd and raftkv.

Both take etcd's flags, so a subclass only defines the program and its options. A cluster is ready when each node
serves a linearizable read and the member list has its client URLs.
"""

import asyncio
import logging
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from inspect import isawaitable, iscoroutine
from math import inf
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Self

from google.protobuf.message import Message

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient, TLSConfig
from raftkv.client.environment import Access
from raftkv.client.transport.method import MEMBER_LIST, RANGE, STATUS, Method
from raftkv.embed.process import Process, command_line, member_flags
from raftkv.errors import ArgumentError, NotAllowedError, NotReadyError, RaftKVError
from raftkv.pb import rpc
from raftkv.testing.ports import Ports

READY_TIMEOUT_S = 60.0
POLL_S = 0.02
HINT_AFTER_S = 5.0
BLOCKS_THE_LOOP = (
    "This wait blocks the event loop, so the async clients of the test stand still. "
    "If the condition depends on them, use `await cluster.wait_until_async(...)`.\n"
)
CLOCK = SystemClock()


class Node:
    """A server: its process and its addresses."""

    _access = Access()
    """The user and the TLS files for calls to it."""
    _denies_access = False
    """Whether it has rejected the user of the last call. Its HTTP pages need none."""

    def __init__(self, name: str, *, directory: Path, client_port: int, peer_port: int, host: str = "127.0.0.1") -> None:
        self.name = name
        self.data = directory / name
        self.log = directory / f"{name}.log"
        self.endpoint = f"{host}:{client_port}"
        self.peer_url = f"http://{host}:{peer_port}"
        self.process: Process

    @property
    def client_url(self) -> str:
        """The endpoint as a URL."""
        return f"{'http' if self._access.tls is None else 'https'}://{self.endpoint}"

    def options(self, initial_cluster: str, state: str = "new") -> dict[str, str]:
        """The flags that make a server this node, by their names."""
        return member_flags(
            self.name, self.data, client_url=self.client_url, peer_url=self.peer_url, cluster=initial_cluster, state=state
        )

    def start(self) -> None:
        """Starts the process without waiting until it is ready."""
        self.process.start()

    def kill(self) -> None:
        """Sends SIGKILL."""
        self.process.kill()

    def pause(self) -> None:
        """Sends SIGSTOP."""
        self.process.pause()

    def resume(self) -> None:
        """Sends SIGCONT."""
        self.process.resume()

    def status(self, *, timeout_s: float = 2.0) -> rpc.StatusResponse | None:
        """Returns the node's status; None if it does not respond."""
        return self._call(STATUS, rpc.StatusRequest(), timeout_s, wait=False)

    def ready(self) -> bool:
        """Returns whether the node serves a linearizable read, which learners reject, and is in the member list with its client
        URLs.

        etcd publishes these URLs before it serves clients, raftkv while it serves them.
        """
        read = rpc.RangeRequest(key=b"\x00", range_end=b"\x00", limit=1, keys_only=True)
        if self._call(RANGE, read, 1.0) is None or (listed := self._call(MEMBER_LIST, rpc.MemberListRequest(), 1.0)) is None:
            return self._denies_access and bool(_page(self.endpoint, "/readyz", self._access.tls))
        return any(member.clientURLs for member in listed.members if listed.header.member_id == member.ID)

    def _call[Response: Message](
        self, method: Method[Response], request: Message, timeout_s: float, *, wait: bool = False
    ) -> Response | None:
        """Returns None if the call fails. Calls to a chosen endpoint write no lines about the connection to the test's log."""
        access = self._access
        try:
            with BlockingClient(
                self.endpoint,
                timeout=timeout_s,
                wait_for_ready=wait,
                user=access.user,
                password=access.password,
                tls=access.tls,
            ) as client:
                return client.call(method, request, endpoint=self.endpoint)
        except RaftKVError as error:
            self._denies_access = isinstance(error, NotAllowedError)
            return None

    def leads(self) -> bool:
        """Returns whether the node responds, and considers itself the leader."""
        status = self.status(timeout_s=1.0)
        if status is None:
            return self._denies_access and reports_leadership(self.endpoint, self._access.tls)
        return status.leader != 0 and status.leader == status.header.member_id


class Servers[AnyNode: Node]:
    """Nodes on 127.0.0.1. As a context manager it starts them, waits until they are ready, and stops them."""

    target: ClassVar[str] = ""
    program: ClassVar[Sequence[str]] = ()
    process_type: ClassVar[type[Process]] = Process
    node_type: type[AnyNode]
    default_options: ClassVar[Mapping[str, str]] = {}

    def __init__(self, directory: Path, *, size: int = 1, options: Mapping[str, str] | None = None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self._ports = Ports()
        self._options = {**self.default_options, **(options or {})}
        self.nodes = [self._node(number, directory) for number in range(1, size + 1)]
        for node in self.nodes:
            node.process = self.process_type(f"{self.target} {node.name}", self._command(node), log=node.log)

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all nodes as `host:port`."""
        return [node.endpoint for node in self.nodes]

    def start(self) -> None:
        """Starts all nodes and waits until they are ready."""
        for node in self.nodes:
            node.start()
        self.wait_ready()

    def wait_ready(self, nodes: Sequence[AnyNode] | None = None, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Waits until the nodes (default: all) are ready, and each has the client URLs of the others."""
        nodes = nodes or self.nodes
        for node in (*nodes, *nodes[:-1]):  # the second read of a node follows what the later ones have published
            self.wait_until(node.ready, f"{node.name} is ready", watched=node, timeout_s=timeout_s)

    def wait_until(
        self,
        reached: Callable[[], object],
        what: str = "the condition",
        *,
        watched: AnyNode | None = None,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> None:
        """Polls a condition until it is true; raises NotReadyError after the timeout. Fails at once if the node `watched` exits.

        It blocks the event loop of an async test, which needs `wait_until_async`.
        """
        _check_callable(reached)
        hint, hint_at = BLOCKS_THE_LOOP if _in_event_loop() else "", CLOCK.now() + HINT_AFTER_S
        node = watched or next((node for node in self.nodes if node.process.running), None)
        deadline = CLOCK.now() + timeout_s
        while not _holds(reached):
            if CLOCK.now() > deadline:
                raise NotReadyError(f"{self.target}: timed out after {timeout_s} s: {what}\n{hint}{self.logs_with_stacks()}")
            if hint and CLOCK.now() > hint_at:
                hint_at = inf
                logging.getLogger("raftkv.testing").warning("still waiting: %s. %s", what, hint.strip())
            if node is None:
                time.sleep(POLL_S)
            elif node.process.ended_within(POLL_S):
                node.process.check_running()

    async def wait_until_async(
        self, reached: Callable[[], object], what: str = "the condition", *, timeout_s: float = READY_TIMEOUT_S
    ) -> None:
        """As `wait_until`, but the event loop runs meanwhile. `reached` may be an async function, and is cancelled at the timeout."""
        _check_callable(reached)
        timeout = asyncio.timeout(timeout_s)
        try:
            async with timeout:
                while not (await result if isawaitable(result := reached()) else result):  # noqa: ASYNC110 (any condition)
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            if not timeout.expired():
                raise
            logs = await asyncio.to_thread(self.logs_with_stacks)
            raise NotReadyError(f"{self.target}: timed out after {timeout_s} s: {what}\n{logs}") from None

    def leader(self, *, timeout_s: float = READY_TIMEOUT_S) -> AnyNode:
        """Waits for a leader."""
        if not any(node.process.running for node in self.nodes):
            raise NotReadyError(f"{self.target}: no node is running")
        found: list[AnyNode] = []

        def search() -> bool:
            found.extend(node for node in self.nodes if node.process.running and node.leads())
            return bool(found)

        self.wait_until(search, "a node leads", timeout_s=timeout_s)
        return found[0]

    def stop(self) -> None:
        """Stops all processes and deletes their data, but keeps the logs."""
        for node in self.nodes:
            node.process.end()
            shutil.rmtree(node.data, ignore_errors=True)
        self._ports.release()

    def logs(self, lines: int = 40) -> str:
        """Returns the ends of all logs."""
        return "\n".join(f"--- {self.target} {node.name}\n{node.process.log_tail(lines)}" for node in self.nodes)

    def logs_with_stacks(self) -> str:
        """As `logs`, after every node has added what its threads are doing, if it can."""
        return self.logs()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    def _node(self, number: int, directory: Path) -> AnyNode:
        name = f"node{number}"
        return self.node_type(name, directory=directory, client_port=self._ports.take(), peer_port=self._ports.take())

    def _command(self, node: AnyNode) -> list[str]:
        options = node.options(",".join(f"{other.name}={other.peer_url}" for other in self.nodes)) | self._options
        return command_line(self.program, options)


def _check_callable(reached: object) -> None:
    if not callable(reached):
        raise ArgumentError(f"reached must be a function, not {reached!r}")


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _holds(reached: Callable[[], object]) -> bool:
    result = reached()
    if iscoroutine(result):  # it would count as true
        result.close()
        raise ArgumentError(
            "reached must not return a coroutine, because wait_until blocks: use wait_until_async, or cluster.client()"
        )
    return bool(result)


def reports_leadership(endpoint: str, tls: TLSConfig | None = None) -> bool:
    """Whether the metrics of a node show that it leads. Unlike its status, they need no user. Blocks."""
    return "\netcd_server_is_leader 1" in _page(endpoint, "/metrics", tls)


def _page(endpoint: str, path: str, tls: TLSConfig | None) -> str:
    """Empty if the request fails."""
    if tls is None:
        connection = HTTPConnection(endpoint, timeout=1.0)
    else:
        context = tls.context()
        context.set_alpn_protocols(["http/1.1"])
        context.check_hostname &= tls.server_name is None  # http.client can only expect the endpoint's host
        connection = HTTPSConnection(endpoint, timeout=1.0, context=context)
    with suppress(OSError, HTTPException), closing(connection):
        connection.request("GET", path)
        with connection.getresponse() as response:
            if response.status == HTTPStatus.OK:
                return response.read().decode()
    return ""
