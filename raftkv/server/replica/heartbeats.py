"""Heartbeats of this node's clients, sent to the leader in batches."""

from asyncio import AbstractEventLoop
from collections.abc import Callable, Sequence

from raftkv.errors import Code, RequestError, error_of_status
from raftkv.pb.rendezvous import HeartbeatAnswers, HeartbeatRequest, HeartbeatResponse, Heartbeats
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader_request_batcher import BatchSettings, LeaderRequestBatcher
from raftkv.server.replica.replica import Replica
from raftkv.server.threshold import Threshold

BATCH_WINDOW_S = 0.02
"""The least time between two batches. A heartbeat after a longer pause is sent at once, because a worker that enters a section waits."""
MAX_BATCH: Threshold = 5_000
MAX_WAITING = 100_000
USUAL_WORKERS = 8
"""The limits for the heartbeats of whole nodes are lower by this factor."""


def _in_windows(loop: AbstractEventLoop) -> Callable[[Callable[[], None]], None]:
    next_at = loop.time()

    def schedule(flush: Callable[[], None]) -> None:
        nonlocal next_at
        now = loop.time()
        wait_s = max(0.0, next_at - now)
        next_at = now + wait_s + BATCH_WINDOW_S
        loop.call_later(wait_s, flush)

    return schedule


def heartbeats(replica: Replica, loop: AbstractEventLoop) -> LeaderRequestBatcher[HeartbeatRequest, HeartbeatResponse]:
    """A batcher for workers' heartbeats."""
    return LeaderRequestBatcher(
        replica.call_leader,
        BatchSettings(
            kind=PeerMethod.HEARTBEATS,
            pack=lambda requests: Heartbeats(each=requests).SerializeToString(),
            unpack=_unpack,
            schedule=_in_windows(loop),
            max_batch=MAX_BATCH,
            max_waiting=MAX_WAITING,
            size=HeartbeatRequest.ByteSize,  # it may have a stack trace
        ),
    )


def node_heartbeats(replica: Replica, loop: AbstractEventLoop) -> LeaderRequestBatcher[Heartbeats, HeartbeatAnswers]:
    """A batcher for the heartbeats that agents send for their workers."""
    return LeaderRequestBatcher(
        replica.call_leader,
        BatchSettings(
            kind=PeerMethod.HEARTBEATS,
            pack=lambda requests: Heartbeats(nodes=requests).SerializeToString(),
            unpack=lambda data: HeartbeatAnswers.FromString(data).nodes,
            schedule=_in_windows(loop),
            max_batch=max(1, MAX_BATCH // USUAL_WORKERS),
            max_waiting=MAX_WAITING // USUAL_WORKERS,
            size=Heartbeats.ByteSize,
        ),
    )


def _unpack(data: bytes) -> Sequence[HeartbeatResponse | RequestError]:
    answers = HeartbeatAnswers.FromString(data).each
    return [each.response if each.code == Code.OK else error_of_status(each.code, each.error) for each in answers]
