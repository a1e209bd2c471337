"""Snapshots between nodes: a follower that needs compacted entries gets the whole state instead.

    leader:    InstallSnapshot from Raft -> create a view -> stream it -> report the result to Raft
    follower:  stream -> staged rows -> InstallSnapshot to Raft -> Persist.snapshot -> install the rows -> load them

A view costs nothing except the old files that it keeps. Rows are read and written one chunk at a time on the storage thread,
between the log's own writes.
"""

from asyncio import AbstractEventLoop, Future, Task, TaskGroup, Timeout, sleep, timeout
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import structlog
from google.protobuf.message import DecodeError

from raftkv.errors import PeerError, RequestError
from raftkv.pb import raft as pb
from raftkv.server.peer.rpc import PeerMethod, PeerRpc
from raftkv.server.peer.transport import PeerTransport
from raftkv.server.raft.messages import InstallSnapshot, SnapshotMetadata
from raftkv.server.raft.ready import Persist
from raftkv.server.replica.components import ReplicaComponents
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.read_scheduler import ReadScheduler
from raftkv.server.replica.state_work import load_snapshot
from raftkv.server.replica.storage_writer import StorageWriter
from raftkv.server.reply import Reply
from raftkv.server.state.machine import read_snapshot_metadata
from raftkv.server.storage.snapshot import SnapshotMessage, SnapshotReceiver, snapshot_messages
from raftkv.server.storage.thread import StorageExecutor

log = structlog.get_logger(__name__)

INSTALL_TIMEOUT_S = 30.0
"""How long Raft and the disk may take to install a received snapshot."""
STALL_TIMEOUT_S = 20.0
"""A snapshot is abandoned if no data arrives for this time: a machine that lost power closes no connection, and only one snapshot
can be received at a time. The log also stops waiting for a follower that makes no progress for this time.
"""
DISK_TIMEOUT_S = 600.0
"""Instead of STALL_TIMEOUT_S while the follower waits for its own disk. RocksDB stalls writes for tens of seconds on a slow one, and
would do so again in the next attempt.
"""
KEPT_BYTES = 1024 * 1024 * 1024
"""The log keeps so much for a follower with a snapshot, and as much again as that snapshot has sent."""
ENTRY_BYTES = 200
"""The overhead of a kept entry, in addition to its data: its row, its offset in memory, and the time in which a start reads it."""
LOG_INTERVAL_S = 5.0
"""How often the progress of a snapshot is logged."""


async def on_storage[T](storage: StorageExecutor, loop: AbstractEventLoop, job: Callable[[], T]) -> T:
    """Runs a blocking job on the storage thread, and returns its result."""
    future: Future[T] = loop.create_future()

    def done(result: T | BaseException) -> None:
        if future.done():
            return
        if isinstance(result, BaseException):
            future.set_exception(result)
        else:
            future.set_result(result)

    storage.submit(job, done)
    return await future


class SnapshotProgress:
    """One snapshot that is sent or received."""

    def __init__(self, doing: str, done: str, peer: int, *, about_bytes: int, now: Callable[[], float]) -> None:
        """`doing` and `done`: the log messages during the transfer and at its end. `about_bytes`: the approximate size."""
        self.bytes = 0
        """Bytes transferred."""
        self.about_bytes = about_bytes
        self._doing = doing
        self._done = done
        self._peer = f"{peer:x}"
        self._now = now
        self._began = self._logged_at = now()

    def advance(self, size: int) -> None:
        """Adds transferred bytes."""
        self.bytes += size
        now = self._now()
        if now - self._logged_at >= LOG_INTERVAL_S:
            self._logged_at = now
            log.info(self._doing, peer=self._peer, bytes=self.bytes, about_bytes=self.about_bytes, percent=self.percent)

    @property
    def percent(self) -> int:
        """Percent of the approximate size; at most 99 before the end."""
        return min(99, self.bytes * 100 // max(self.about_bytes, self.bytes, 1))

    def finish(self) -> float:
        """Logs the end. Returns the duration in seconds."""
        took = self._now() - self._began
        log.info(self._done, peer=self._peer, bytes=self.bytes, seconds=round(took, 3))
        return took


@dataclass(slots=True)
class _Need:
    """A follower that needs all entries after `index`. `moved_s`: when it last made progress."""

    index: int
    moved_s: float
    snapshot_bytes: int = 0
    """The bytes of its snapshot that have been sent."""


class OutgoingSnapshots:
    """The snapshots that are being sent to followers: at most one to each.

    The log keeps the entries after a snapshot until its follower has them, too. Otherwise a log that is compacted faster than a
    snapshot is sent would make another snapshot necessary, and so on forever.

    It keeps at most KEPT_BYTES more than the snapshot has sent. While clients write more slowly than the follower's link carries,
    the log grows by less than the snapshot during the transfer, and shrinks afterwards, so that follower catches up. If they write
    faster, no log would be long enough.
    """

    def __init__(
        self,
        components: ReplicaComponents,
        loop: AbstractEventLoop,
        tasks: TaskGroup,
        *,
        rpc: PeerRpc,
        wake: Callable[[], None],
        flush: Callable[[], None],
    ) -> None:
        """`wake` schedules a turn of the replica. `flush` submits all applied changes to the storage thread."""
        self.peers: PeerTransport
        self._flush = flush
        self._raft = components.raft
        self._engine = components.engine
        self._log = components.log
        self._storage = components.storage
        self._loop = loop
        self._tasks = tasks
        self._rpc = rpc
        self._wake = wake
        self._stopped = False
        self._under_way: set[int] = set()
        self._streams: set[Task[None]] = set()
        self._needs: dict[int, _Need] = {}
        self.sent: Counter[int] = Counter()
        """The number of snapshots that each node has installed since the start."""
        self.failed: Counter[int] = Counter()

    @property
    def under_way(self) -> list[int]:
        """The followers to which snapshots are being sent."""
        return sorted(self._under_way)

    def send(self, message: InstallSnapshot) -> None:
        """Starts to stream the state to the target of `message`."""
        if message.target not in self._under_way:
            self._under_way.add(message.target)
            self._flush()  # an older state than the announced one would need entries that the log does not keep
            need = self._needs[message.target] = _Need(message.snapshot.index, self._loop.time())
            stream = self._tasks.create_task(self._stream(message, need), name=f"snapshot to {message.target:x}")
            self._streams.add(stream)
            stream.add_done_callback(self._streams.discard)

    def stop(self) -> None:
        """Cancels the transfers, and reports no further results to Raft."""
        self._stopped = True
        for stream in sorted(self._streams, key=Task.get_name):
            stream.cancel()

    def compaction_limit(self, index: int, matches: Callable[[], Mapping[int, int]]) -> int:
        """The index up to which the log may be compacted, at most `index`. `matches` returns the followers' match indexes, if
        this node leads.
        """
        if not self._needs:
            return index
        known = matches()
        for target in list(self._needs):
            if not self._waits(target, known.get(target), index):
                del self._needs[target]
        return min([index, *(need.index for need in self._needs.values())])

    def _waits(self, target: int, match: int | None, index: int) -> bool:
        """Whether that follower still needs entries up to `index`, makes progress, and is not too far behind."""
        need, now = self._needs[target], self._loop.time()
        if match is None or match >= index:
            return False
        if match > need.index or target in self._under_way:
            need.index, need.moved_s = max(need.index, match), now
        kept = self._log.bytes_after(need.index) + ENTRY_BYTES * (self._log.last_index() - need.index)
        if kept > KEPT_BYTES + need.snapshot_bytes:
            log.warning("follower is slower than the writes and will need another snapshot", peer=f"{target:x}", log_bytes=kept)
            return False
        return now - need.moved_s < STALL_TIMEOUT_S

    async def _stream(self, message: InstallSnapshot, need: _Need) -> None:
        ok = False
        try:
            await self._send_state(message, need)
            ok = True
        except (PeerError, TimeoutError) as error:
            log.warning("snapshot not sent", target=f"{message.target:x}", reason=str(error) or "no progress")
        finally:
            self._under_way.discard(message.target)
            need.moved_s = self._loop.time()
            if not ok:
                self._needs.pop(message.target, None)
            (self.sent if ok else self.failed)[message.target] += 1
            if not self._stopped:
                self._raft.report_snapshot(message.target, ok=ok)
                self._wake()

    async def _send_state(self, message: InstallSnapshot, need: _Need) -> None:
        view = await on_storage(self._storage, self._loop, self._engine.view)
        try:
            # The state may be newer than the one that Raft announced, so announce what is sent.
            point = read_snapshot_metadata(view)
            log.info("sending snapshot", peer=f"{message.target:x}", index=point.index)
            size = await on_storage(self._storage, self._loop, self._engine.size)
            messages = snapshot_messages(view, point, about_bytes=size)
            transfer = SnapshotProgress(
                "sending snapshot", "snapshot sent", message.target, about_bytes=size, now=self._loop.time
            )
            async with timeout(STALL_TIMEOUT_S) as stalled:
                extending = self._tasks.create_task(self._extend_while_received(message.target, stalled))
                try:
                    frames = self._frames(messages, stalled, transfer, need)
                    await self.peers.send_snapshot(replace(message, snapshot=point), frames)
                finally:
                    extending.cancel()
            transfer.finish()
        finally:
            await on_storage(self._storage, self._loop, view.release)

    async def _extend_while_received(self, target: int, stalled: Timeout) -> None:
        """A follower that does not read may be frozen, or wait for its disk. In the second case it responds."""
        while True:
            await sleep(STALL_TIMEOUT_S / 4)
            with suppress(RequestError):
                if (
                    await self._rpc.call(target, PeerMethod.RECEIVES_SNAPSHOT, b"", STALL_TIMEOUT_S / 4)
                    and not stalled.expired()
                ):
                    stalled.reschedule(max(stalled.when() or 0.0, self._loop.time() + STALL_TIMEOUT_S))

    async def _frames(
        self, messages: Iterator[SnapshotMessage], stalled: Timeout, transfer: SnapshotProgress, need: _Need
    ) -> AsyncIterator[bytes]:
        def chunk() -> bytes:
            message = next(messages, None)
            return b"" if message is None else message.SerializeToString()

        while frame := await on_storage(self._storage, self._loop, chunk):
            stalled.reschedule(self._loop.time() + STALL_TIMEOUT_S)
            yield frame
            transfer.advance(len(frame))
            need.snapshot_bytes = transfer.bytes
        stalled.reschedule(self._loop.time() + STALL_TIMEOUT_S + INSTALL_TIMEOUT_S)


class IncomingSnapshot:
    """The snapshot that this node receives: at most one."""

    def __init__(
        self,
        components: ReplicaComponents,
        writer: StorageWriter,
        scheduler: ReadScheduler,
        loop: AbstractEventLoop,
        *,
        rpc: PeerRpc,
        wake: Callable[[], None],
        metrics: ReplicaMetrics,
    ) -> None:
        """`scheduler` loads the state in slices, and stops the node if that fails. `wake` schedules a turn of the replica."""
        self._components = components
        self._writer = writer
        self._scheduler = scheduler
        self._loop = loop
        self._wake = wake
        self._metrics = metrics
        self.transfer: SnapshotProgress | None = None
        """The progress while a snapshot is being received."""
        self._receiving = False
        self._stopped = False
        self._term = 0
        """The term of the leader that sends it."""
        self._stalled: Timeout | None = None
        """The timeout for its next rows."""
        self.received: Counter[int] = Counter()
        """The number of snapshots from each node that were installed since the start."""
        self.failed: Counter[int] = Counter()
        self._staged: SnapshotReceiver | None = None
        self._done: Future[None] | None = None
        self.installing = False
        """True from the time when Raft accepts a snapshot until it is loaded: the local state must not be read then."""
        self._written: tuple[int, float] | None = None
        """The sender of the rows that are being written or installed, and the time at which they arrived."""
        rpc.register(PeerMethod.RECEIVES_SNAPSHOT, self._answer)

    def _answer(self, _body: bytes, source: int) -> Reply[bytes]:
        """The response is empty unless the snapshot of `source` waits for this node."""
        written = self._written
        waits = written is not None and written[0] == source and self._loop.time() - written[1] < DISK_TIMEOUT_S
        reply: Reply[bytes] = Reply()
        reply.set_result(b"\x01" if waits else b"")
        return reply

    async def receive(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        """Stages the rows, passes the message to Raft, and returns when the snapshot is installed."""
        if self._receiving or self._components.raft.pending_snapshot is not None:
            if message.term > self._term:
                self._give_up()
            raise PeerError("another snapshot is being received")
        self._receiving = True
        self._term = message.term
        installed = False
        try:
            async with timeout(STALL_TIMEOUT_S) as self._stalled:
                receiver = await self._stage(message, frames, self._stalled)
            self._stalled = None
            await self._offer(message, receiver)
            installed = True
            if self.transfer is not None:
                self._metrics.snapshot_s.observe(self.transfer.finish())
        except TimeoutError as error:
            raise PeerError("the snapshot stalled") from error
        finally:
            self._receiving = False
            self._stalled = None
            self.transfer = self._written = None
            (self.received if installed else self.failed)[message.source] += 1

    def stop(self) -> None:
        """Ends the wait for an installation, which a stopped replica never finishes. A transfer ends with its connection."""
        self._stopped = True
        if self._done is not None and not self._done.done():
            self._done.set_exception(PeerError("this node is stopping"))

    def _give_up(self) -> None:
        """Gives up the current snapshot for one from the leader of a later term, which will send it again. The earlier leader's
        machine may be frozen with its connection still open. A snapshot that has arrived whole is installed all the same.
        """
        if self._stalled is not None and not self._stalled.expired():
            self._stalled.reschedule(0.0)

    @property
    def receiving(self) -> bool:
        """Whether a snapshot is being received."""
        return self._receiving

    async def _stage(self, message: InstallSnapshot, frames: AsyncIterator[bytes], stalled: Timeout) -> SnapshotReceiver:
        receiver: SnapshotReceiver | None = None
        try:
            async for frame in frames:
                self._written = (message.source, self._loop.time())
                stalled.reschedule(self._loop.time() + DISK_TIMEOUT_S)
                if receiver is None:
                    head = pb.SnapshotHead.FromString(frame)
                    receiver = await self._run(partial(SnapshotReceiver, self._components.engine, head))
                    self.transfer = self._announce(message.source, head)
                else:
                    rows = pb.SnapshotRows.FromString(frame)
                    await self._run(partial(receiver.add, rows))
                    if self.transfer is not None:
                        self.transfer.advance(len(frame))
                if receiver.complete:
                    break
                self._written = None
                stalled.reschedule(self._loop.time() + STALL_TIMEOUT_S)
            return _whole(receiver, message.snapshot)
        except BaseException as error:
            if receiver is not None:  # otherwise its rows would stay on the disk until the next snapshot
                await self._run(receiver.abandon)
            if isinstance(error, DecodeError):
                raise PeerError("the snapshot has malformed rows") from error
            raise

    def _announce(self, source: int, head: pb.SnapshotHead) -> SnapshotProgress:
        log.info("receiving snapshot", peer=f"{source:x}", index=head.index, about_bytes=head.about_bytes)
        return SnapshotProgress(
            "receiving snapshot", "snapshot installed", source, about_bytes=head.about_bytes, now=self._loop.time
        )

    async def _offer(self, message: InstallSnapshot, receiver: SnapshotReceiver) -> None:
        """Passes the message to Raft. If Raft accepts it, the replica's next turn calls `install`.

        There is no way back then, because Raft has dropped its log: the rows must stay even if this is cancelled.
        """
        self._staged = receiver
        self._done = self._loop.create_future()
        try:
            if self._stopped:
                raise PeerError("this node is stopping")
            self._components.raft.step(message)
            self._wake()
            # The leader may be deposed, or the snapshot unnecessary by now. The next one must not wait for it.
            if self._components.raft.pending_snapshot != message.snapshot:
                raise PeerError("this node does not need the snapshot")
            await self._done
        finally:
            self._done = None
            if self._staged is receiver and self._components.raft.pending_snapshot != message.snapshot:
                self._staged = None
                await self._run(receiver.abandon)

    def install(self, persist: Persist, done: Callable[[], None]) -> None:
        """Replaces the tables by the staged rows, which Raft has accepted, loads the state machine, and calls `done`."""
        receiver, self._staged = self._staged, None
        assert receiver is not None, "Raft takes only what was staged"
        assert receiver.snapshot == persist.snapshot, "Raft takes only what was staged"
        self.installing = True
        self._writer.install(persist, receiver, lambda: self._load(done))

    def _load(self, done: Callable[[], None]) -> None:
        def finish(loaded: Reply[None]) -> None:
            if loaded.exception() is not None:  # the node stops
                return
            self.installing = False
            done()
            if self._done is not None and not self._done.done():
                self._done.set_result(None)

        loaded: Reply[None] = Reply()
        loaded.add_done_callback(finish)
        self._scheduler.answer(lambda: load_snapshot(self._components), loaded)

    async def _run[T](self, job: Callable[[], T]) -> T:
        return await on_storage(self._components.storage, self._loop, job)


def _whole(receiver: SnapshotReceiver | None, announced: SnapshotMetadata) -> SnapshotReceiver:
    if receiver is None or not receiver.complete:
        raise PeerError("the snapshot is incomplete")
    if receiver.snapshot != announced:
        raise PeerError("the snapshot is not the one that was announced")
    return receiver
