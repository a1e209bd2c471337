"""Writes the limit of the recorded responses (raftkv.server.state.request_ids) into the log.

Earlier versions keep every recorded response, and all members must have the same rows. So the limit takes effect with an entry, which the
leader proposes when all members know it. A cluster that records few large responses never needs that entry.
"""

import asyncio
from contextlib import suppress

from raftkv.errors import RequestError
from raftkv.pb.command import LimitRecordedResponses
from raftkv.server.replica.replica import Replica
from raftkv.server.state.command import LIMIT_RECORDED_RESPONSES, body

MAX_BYTES = 32 * 1024 * 1024
"""All large responses together: eight of the largest updates, or those of about 100,000 lock requests."""
START_BYTES = 1024 * 1024
"""The size at which the limit is proposed. It is early, because the proposal needs every member to be reachable."""
POLL_INTERVAL_S = 1.0


async def limit_recorded_responses(replica: Replica) -> None:
    """Proposes the limit when it is due and this node leads. Runs until it is cancelled."""
    command = body(LIMIT_RECORDED_RESPONSES, LimitRecordedResponses(max_bytes=MAX_BYTES).SerializeToString())
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        requests = replica.machine.requests
        is_due = requests.max_large_bytes != MAX_BYTES and requests.large_bytes >= START_BYTES
        if is_due and replica.is_leader and replica.known_commands.by_all(LIMIT_RECORDED_RESPONSES):
            with suppress(RequestError):
                await replica.propose_internal(command)
