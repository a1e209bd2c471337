"""Drops the large responses that are recorded for retries (raftkv.server.state.request_ids), when their clients have had time to retry.

Time counts only while this node leads without interruption, so an outage shortens no client's time. Until then nothing is dropped,
however much is recorded: members hold further writes with large responses back instead (raftkv.server.rpc.response_room).

The first entry needs all members to know the command. A cluster that records few large responses never needs it. Until
then, the limit of release 0.2.0 bounds the responses, which drops the oldest whatever their age.
"""

import asyncio
from collections import deque
from contextlib import suppress

from raftkv.errors import RequestError
from raftkv.pb.command import DropRecordedResponses, LimitRecordedResponses
from raftkv.server.replica.replica import Replica
from raftkv.server.state.command import DROP_RECORDED_RESPONSES, HONOR_ACKNOWLEDGEMENTS, LIMIT_RECORDED_RESPONSES, body

MAX_BYTES = 32 * 1024 * 1024
"""The newest responses of each size class stay for any time: eight of the largest updates, and about 100,000 lock requests."""
MAX_MIXED_BYTES = 1024 * 1024 * 1024
"""The limit while a member runs release 0.2.0. It equals the size at which members of this version hold all clients back."""
START_BYTES = 1024 * 1024
"""The size at which the first entry is proposed. It is early, because that proposal needs every member to be reachable."""
POLL_INTERVAL_S = 1.0
KEPT_POLLS = 120
"""Every response stays for at least so many intervals."""


async def limit_recorded_responses(replica: Replica) -> None:
    """Proposes the entries while this node leads. Runs until it is cancelled."""
    applied: deque[int] = deque()  # the applied index at each poll
    term = 0
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        if not replica.is_leader or replica.term != term:
            applied.clear()
        term = replica.term
        applied.append(replica.machine.applied_index)
        through_index = applied.popleft() if len(applied) > KEPT_POLLS else 0
        request = DropRecordedResponses(through_index=through_index, keep_bytes=MAX_BYTES)
        with suppress(RequestError):
            while replica.is_leader and _is_due(replica, request):
                await replica.propose_internal(body(DROP_RECORDED_RESPONSES, request.SerializeToString()))
            if replica.is_leader and _may_honor_acknowledgements(replica):
                await replica.propose_internal(body(HONOR_ACKNOWLEDGEMENTS, b""))
            if replica.is_leader and _needs_earlier_limit(replica):
                limit = LimitRecordedResponses(max_bytes=MAX_MIXED_BYTES)
                await replica.propose_internal(body(LIMIT_RECORDED_RESPONSES, limit.SerializeToString()))


def _may_honor_acknowledgements(replica: Replica) -> bool:
    requests = replica.machine.requests
    is_needed = not requests.honors_acknowledgements and sum(requests.bytes_by_account.values()) >= START_BYTES
    return is_needed and replica.known_commands.by_all(HONOR_ACKNOWLEDGEMENTS)


def _needs_earlier_limit(replica: Replica) -> bool:
    requests = replica.machine.requests
    is_unbounded = not requests.leader_drops and not requests.max_large_bytes
    return is_unbounded and requests.large_bytes >= START_BYTES and replica.known_commands.by_all(LIMIT_RECORDED_RESPONSES)


def _is_due(replica: Replica, request: DropRecordedResponses) -> bool:
    requests = replica.machine.requests
    if requests.leader_drops:
        return bool(requests.droppable(request))
    is_needed = requests.max_large_bytes > 0 or requests.large_bytes >= START_BYTES
    return is_needed and replica.known_commands.by_all(DROP_RECORDED_RESPONSES)
