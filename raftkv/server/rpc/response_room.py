"""Holds back updates with large responses while the cluster keeps too many of those for retries.

A recorded response is not dropped while its client may still retry (raftkv.server.replica.leader.recorded_responses), so the limit acts
before the proposal. Clients repeat a request after "too many requests". Updates with small responses and retries always pass.

    recorded > MAX_BYTES / 2            clients that have more than CLIENT_BYTES recorded wait
    recorded + proposed > MAX_BYTES     all clients wait
"""

from collections import deque
from typing import Any

from raftkv.errors import TooManyRequestsError
from raftkv.pb.command import RequestId
from raftkv.pb.update import Change, UpdateRequest
from raftkv.reply import Reply
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.request_ids import MAX_RESPONSE_BYTES, MAX_UPDATE_RESPONSE_BYTES
from raftkv.server.state.updates import queue_range

MAX_BYTES = 1024 * 1024 * 1024
"""On disk. One client alone never waits, because its window has at most half as much."""
CLIENT_BYTES = MAX_UPDATE_RESPONSE_BYTES


class ResponseRoom:
    """One member's estimate. It does not know what other members propose at the same time."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._proposed: deque[tuple[Reply[Any], int]] = deque()
        self._proposed_bytes = 0

    def check(self, request: UpdateRequest, request_id: RequestId) -> int:
        """Returns the size to pass to `proposed`. Raises TooManyRequestsError."""
        requests = self._machine.requests
        if not requests.leader_drops:  # no room would become free
            return 0
        if not any(change.kind in {Change.POP, Change.COMPARE_SET} for change in request.changes):
            return 0
        while self._proposed and self._proposed[0][0].done():
            self._proposed_bytes -= self._proposed.popleft()[1]
        used = requests.large_bytes + self._proposed_bytes
        if 2 * (used + MAX_UPDATE_RESPONSE_BYTES) <= MAX_BYTES:  # the usual case reads no value
            return MAX_UPDATE_RESPONSE_BYTES
        size = self._estimate(request)
        if size <= MAX_RESPONSE_BYTES or requests.find(request_id.client, request_id.sequence) is not None:
            return 0
        if used + size > MAX_BYTES:
            raise TooManyRequestsError
        if 2 * requests.large_bytes > MAX_BYTES and requests.bytes_of(request_id.client) > CLIENT_BYTES:
            raise TooManyRequestsError
        return size

    def proposed(self, size: int, reply: Reply[Any]) -> None:
        """Counts a response until it is recorded."""
        self._proposed.append((reply, size))
        self._proposed_bytes += size

    def _estimate(self, request: UpdateRequest) -> int:
        """Assumes that all items of a queue have the size of the first, and that the values of the request are returned."""
        store, size = self._machine.store, 0
        for change in request.changes:
            key = request.prefix + change.key
            size += max(len(change.value), len(change.expected))
            if change.kind == Change.POP:
                size += sum(map(store.value_bytes, store.first_keys(*queue_range(key), 1)))
            elif change.kind == Change.COMPARE_SET:
                size += store.value_bytes(key)
            if size >= MAX_UPDATE_RESPONSE_BYTES:
                return MAX_UPDATE_RESPONSE_BYTES
        return size
