"""One node as a process, from start to stop.

    start   data directory -> identity -> state -> Raft -> peers -> clients
    stop    reject new calls -> transfer leadership -> drain calls -> replica -> peers -> disk

`run` returns after a clean stop, and raises the error after which the node had to stop.
"""

import asyncio
import ctypes
import gc
import os
import random
import socket
import warnings
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from typing import Any

import structlog
import uvloop

from raftkv import __version__, build
from raftkv._cluster.config import ServerConfig, parse_words
from raftkv._net import dns
from raftkv._net.tracing import Recorder, open_recorder
from raftkv._runtime.clock import BootClock, unix_time
from raftkv.errors import RaftKVError, RemovedMemberError, StorageError
from raftkv.server.node import systemd
from raftkv.server.node.addresses import listening_urls, with_reachable_urls
from raftkv.server.node.client_server import ClientServer, listening_on
from raftkv.server.node.component_settings import raft_config
from raftkv.server.node.identity import check_peers, load_or_create_identity, warn_about_peer_urls
from raftkv.server.node.logs import LogOutputs, configure_logs
from raftkv.server.node.lone_member import check_mark
from raftkv.server.node.node import Node
from raftkv.server.node.removal import record_instance, set_data_aside
from raftkv.server.node.root_user import read_root_password, require_authentication, until_protected
from raftkv.server.node.signals import handle_signals
from raftkv.server.replica.auto_compaction import PeriodicCompactor, RevisionCompactor, run_auto_compaction
from raftkv.server.replica.components import load_components
from raftkv.server.replica.corruption import COMPACTION_CHECK_SHARE, CorruptionChecker, disarm_removed_members
from raftkv.server.replica.leader.recorded_responses import limit_recorded_responses
from raftkv.server.replica.publish import publish
from raftkv.server.replica.replica import Replica
from raftkv.server.replica.snapshots import on_storage
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.thread import StorageThread
from raftkv.server.threads import block_sigusr1, sigusr1_blocked

log = structlog.get_logger(__name__)

TRANSFER_TIMEOUT_S = 1.5
DRAIN_TIMEOUT_S = 2.0
"""Together with TRANSFER_TIMEOUT_S well within the 5 s that a stop may take."""
FILES_INTERVAL_S = 1.0
GC_THRESHOLD = 10_000
"""New objects that start a collection: more than the requests in progress have, and few enough for a pause of about 10 ms if all of
them are garbage. Requests leave no reference cycles, so collections are rare.
"""
KEPT_BYTES = 16 * 1024 * 1024
"""Freed memory that the process keeps."""
LARGEST_KEPT_BYTES = 4 * 1024 * 1024
"""Larger blocks of memory are returned at once."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
"""The constants of glibc's malloc.h."""
_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


def run(config: ServerConfig) -> None:
    """Runs one node until a signal stops it (signals.py).

    Raises:
        ConfigError: the settings do not fit this machine or this data directory.
        StorageError: the disk failed.
    """
    # Since Python 3.12, cancelling a coroutine that mypyc has compiled warns. With PYTHONWARNINGS=error it would fail instead.
    warnings.filterwarnings("ignore", r"the \(type, exc, tb\) signature of throw", DeprecationWarning)
    logs = configure_logs(config.log_level, config.log_format, parse_words(config.log_outputs) or ("stderr",))
    log.info("starting", version=__version__, build=build())
    config = with_reachable_urls(config)
    try:
        uvloop.run(_Process(config, logs).run())
    except RemovedMemberError as removal:
        if not set_data_aside(config, removal):
            raise
    else:
        return
    gc.unfreeze()  # the state of the removed member is garbage now
    uvloop.run(_Process(config, logs).run())


class _Process:
    """The process of one node."""

    def __init__(self, config: ServerConfig, logs: LogOutputs) -> None:
        self._config = config
        self._logs = logs
        self._root_password = read_root_password(config.root_password_file) if config.root_password_file else ""
        self._rng = random.Random(os.urandom(32))  # noqa: S311 (jitter and numbers that must differ, no secrets)
        self._recorder: Recorder | None = None
        """Exports the spans of traced requests."""
        self._files_thread: StorageThread
        """Checks the data directory. It lasts, because `Thread.start` waits for ever if the new thread gets no memory."""

    async def run(self) -> None:
        """Starts the node, waits for its end, and stops it."""
        loop = asyncio.get_running_loop()
        stop_requested: asyncio.Future[None] = loop.create_future()
        # Opening the database blocks the interpreter. Until it is open, signals have their default effect.
        with sigusr1_blocked():
            engine = RocksEngine(self._config.directory)
        handle_signals(stop_requested.cancel, self._logs)
        storage = StorageThread(loop)
        self._files_thread = StorageThread(loop)
        try:
            with sigusr1_blocked():
                await loop.getnameinfo(("127.0.0.1", 0), _NUMERIC)  # starts libuv's threads, as the first listener would
            with dns.reserved_threads(initializer=block_sigusr1):
                await self._run_node(engine, storage, stop_requested)
        except BaseExceptionGroup as group:
            raise _first_error(group) from group
        finally:
            await storage.stop()
            await self._files_thread.stop()
            engine.close()
            if self._recorder is not None:
                with suppress(RuntimeError):  # without a thread, the last spans are lost
                    await asyncio.to_thread(self._recorder.close)
        log.info("stopped")

    async def _run_node(self, engine: RocksEngine, storage: StorageThread, stop_requested: asyncio.Future[None]) -> None:
        config = self._config
        check_mark(config.directory)
        async with asyncio.TaskGroup() as tasks:
            identity_task = tasks.create_task(load_or_create_identity(engine, config))  # this may wait for other members
            first_of: tuple[asyncio.Future[Any], ...] = (identity_task, stop_requested)
            await asyncio.wait(first_of, return_when=asyncio.FIRST_COMPLETED)
            identity_task.cancel()
        if identity_task.cancelled():
            return
        identity = identity_task.result()
        raft_rng = random.Random(self._rng.getrandbits(64))  # noqa: S311 (election jitter)
        components = load_components(
            engine, storage, BootClock(), raft_config(config, identity.node_id), raft_rng=raft_rng, rng=self._rng
        )
        with sigusr1_blocked():
            self._recorder = open_recorder(
                config.collector,
                service=config.tracing_service_name,
                node=f"{identity.node_id:x}",
                now=components.clock.now,
                unix_time=unix_time,
            )
        if identity.node_id in components.machine.removed:
            raise RemovedMemberError(identity.node_id)
        if (own := components.machine.members.get(identity.node_id)) is not None:
            warn_about_peer_urls(config, own)
        await check_peers(config, [member for member in components.machine.members.values() if member is not own])
        async with asyncio.TaskGroup() as tasks:
            node = Node(config, identity, components, engine, tasks)
            clients = ClientServer(node, config, self._recorder)
            try:
                await self._serve(node, clients, stop_requested, tasks)
            finally:
                node.stop()
                await clients.stop(0.0)
                await node.peers.close()
                node.audit.close()
        node.lone.write_mark()
        if node.replica.failed.done():
            node.replica.failed.result()

    async def _serve(
        self, node: Node, clients: ClientServer, stop_requested: asyncio.Future[None], tasks: asyncio.TaskGroup
    ) -> None:
        node.start()
        node.authentication.passwords.start()
        await self._listen_to_peers(node)
        await node.lone.wait_for_others()
        if node.replica.failed.done():
            return
        background = [tasks.create_task(_watch_files(node, self._files_thread))]
        if self._root_password:  # this waits for a quorum, and a signal must end that
            enabling = tasks.create_task(
                require_authentication(node.replica, node.authentication.passwords, self._root_password)
            )
            background += [enabling, tasks.create_task(self._listen_to_clients(node, clients, enabling))]
        else:
            await self._listen_to_clients(node, clients)
        background += [tasks.create_task(task) for task in background_tasks(node, self._config)]
        await asyncio.wait([stop_requested, node.replica.failed], return_when=asyncio.FIRST_COMPLETED)
        log.info("stopping")
        systemd.notify(systemd.STOPPING)
        node.health.stop_serving()
        node.pending_quorum_calls.stop()
        for task in background:
            task.cancel()
        await self._hand_over(node.replica, clients)

    async def _listen_to_peers(self, node: Node) -> None:
        config = self._config
        for url in listening_urls(config.listen_peer_urls, "listen-peer-urls"):
            with listening_on(url, "listen-peer-urls", config.peer_tls):
                await node.peers.listen(url.host, url.port, node.replica, secure=url.scheme == "https")
        node.replica.start(node.peers)

    async def _listen_to_clients(self, node: Node, clients: ClientServer, enabling: asyncio.Task[None] | None = None) -> None:
        config, settings = self._config, node.replica.settings
        if enabling is not None:
            await until_protected(node.replica, enabling)
        await clients.listen()
        log.info(
            "serving", member=f"{settings.node_id:x}", cluster=f"{settings.cluster_id:x}", clients=config.listen_client_urls
        )
        _tune_memory()
        systemd.notify(systemd.READY)
        node.measure()

    async def _hand_over(self, replica: Replica, clients: ClientServer) -> None:
        """Transfers leadership and drains calls, so that neither members nor clients have to wait for timeouts."""
        if replica.failed.done():
            return
        with suppress(RaftKVError, TimeoutError):
            async with asyncio.timeout(TRANSFER_TIMEOUT_S):
                await replica.transfer_leadership()
        await clients.stop(DRAIN_TIMEOUT_S)


async def _watch_files(node: Node, thread: StorageThread) -> None:
    """Stops the node if its files are deleted. Runs until it is cancelled."""
    loop = asyncio.get_running_loop()
    try:
        while True:
            await asyncio.sleep(FILES_INTERVAL_S)
            await on_storage(thread, loop, node.engine.check_files)
    except StorageError as error:
        node.replica.fail(error)


def background_tasks(node: Node, config: ServerConfig) -> Iterator[Coroutine[Any, Any, None]]:
    """Returns the tasks that run as long as the node."""
    replica = node.replica
    yield node.probes.run()
    yield replica.priority.run(node.probes.reaches_quorum)
    yield publish(replica, config.name, [str(url) for url in config.client_urls])
    yield limit_recorded_responses(replica)
    yield disarm_removed_members(replica)
    if config.instance_id:
        yield record_instance(replica, config)
    check = CorruptionChecker(replica)
    if config.experimental_initial_corrupt_check:
        yield check.initial_check()
    after_compactions = config.seconds("compact_hash_check_time") if config.compact_hash_check_enabled else 0.0
    if (periodic := config.seconds("corrupt_check_time")) or after_compactions:
        is_configured = config.compact_hash_check_time != ServerConfig().compact_hash_check_time
        yield check.periodic_check(periodic, after_compactions, max_share=1.0 if is_configured else COMPACTION_CHECK_SHARE)
    retention = config.compaction_retention
    if retention and config.auto_compaction_mode == "periodic":
        yield run_auto_compaction(replica, PeriodicCompactor(retention, lambda: replica.store.revision, node.clock))
    elif retention:
        yield run_auto_compaction(replica, RevisionCompactor(int(retention), lambda: replica.store.revision))


def _first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Returns the first error in a group, to be reported in one line."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _tune_memory() -> None:
    """Excludes all existing objects from garbage collection, because they live as long as the process."""
    gc.collect()
    gc.freeze()
    # The middle generation stays small, because a large change fills it with live objects.
    gc.set_threshold(GC_THRESHOLD, 5, 350)
    _keep_freed_memory()


def _keep_freed_memory() -> None:
    """Responses to many clients allocate and free megabytes. The process keeps that memory, because returning it to the kernel
    makes it allocate and clear the pages again. Only on glibc (mallopt(3)).
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES)
        mallopt(_M_MMAP_THRESHOLD, LARGEST_KEPT_BYTES)
