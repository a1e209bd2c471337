"""Heartbeats of this node's clients, sent to the leader in batches."""

from asyncio import AbstractEventLoop
from collections.abc import Sequence

from raftkv.errors import Code, RequestError, error_of_status
from raftkv.pb.rendezvous import HeartbeatAnswers, HeartbeatRequest, HeartbeatResponse, Heartbeats
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader_request_batcher import BatchSettings, LeaderRequestBatcher
from raftkv.server.replica.replica import Replica
from raftkv.server.threshold import Threshold

BATCH_WINDOW_S = 0.02
"""Clients do not wait for the responses, so the requests can wait for each other."""
MAX_BATCH: Threshold = 5_000
MAX_WAITING = 100_000


def heartbeats(replica: Replica, loop: AbstractEventLoop) -> LeaderRequestBatcher[HeartbeatRequest, HeartbeatResponse]:
    """A batcher for workers' heartbeats."""
    return LeaderRequestBatcher(
        replica.call_leader,
        BatchSettings(
            kind=PeerMethod.HEARTBEATS,
            pack=lambda requests: Heartbeats(each=requests).SerializeToString(),
            unpack=_unpack,
            schedule=lambda flush: loop.call_later(BATCH_WINDOW_S, flush),
            max_batch=MAX_BATCH,
            max_waiting=MAX_WAITING,
            size=HeartbeatRequest.ByteSize,  # it may have a stack trace
        ),
    )


def _unpack(data: bytes) -> Sequence[HeartbeatResponse | RequestError]:
    answers = HeartbeatAnswers.FromString(data).each
    return [each.response if each.code == Code.OK else error_of_status(each.code, each.error) for each in answers]
