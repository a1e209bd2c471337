"""Holds back updates with large responses while the cluster keeps too many of those for retries.

A recorded response is not dropped while its client may still retry (raftkv.server.replica.leader.recorded_responses), so the limit acts
before the proposal. Clients repeat a request after "too many requests". Updates with small responses and retries always pass.

An account (a user; without authentication, a client) waits when it has SHARE times the room that is still free. So one that acknowledges
nothing gets at most 80 % of the room, the next one 16 %, and an account that has little finds room (Choudhury and Hahne's dynamic thresholds).
An update that acknowledges as much as it needs does not wait for its account.
"""

from collections import Counter, deque
from typing import Any

from raftkv.errors import TooManyRequestsError
from raftkv.pb.command import RequestId
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.reply import Reply
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.request_ids import MAX_RESPONSE_BYTES, MAX_UPDATE_RESPONSE_BYTES, account_of
from raftkv.server.state.updates import queue_range

MAX_BYTES = 1024 * 1024 * 1024
"""On disk."""
SHARE = 4


class ResponseRoom:
    """One member's estimate. It does not know what other members propose at the same time."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._proposed: deque[tuple[Reply[Any], str | bytes, int]] = deque()
        self._proposed_bytes = 0
        self._proposed_by_account: Counter[str | bytes] = Counter()

    def check(self, request: UpdateRequest, request_id: RequestId, user: str) -> int:
        """Returns the size to pass to `proposed`. Raises TooManyRequestsError."""
        requests = self._machine.requests
        if not requests.leader_drops:  # no room would become free
            return 0
        if not any(change.kind in {Change.POP, Change.COMPARE_SET} for change in request.changes):
            return 0
        self._remove_finished()
        used = requests.large_bytes + self._proposed_bytes
        if 2 * (used + MAX_UPDATE_RESPONSE_BYTES) <= MAX_BYTES:  # the usual case reads no value
            return MAX_UPDATE_RESPONSE_BYTES
        size = self._estimate(request)
        if size <= MAX_RESPONSE_BYTES or requests.find(request_id.client, request_id.sequence) is not None:
            return 0
        if requests.freed_by(request_id.client, request_id.acknowledged) >= size and used + size <= MAX_BYTES:
            return size
        account = account_of(request_id.client, user)
        own = requests.bytes_by_account.get(account, 0) + self._proposed_by_account[account]
        if own > SHARE * (MAX_BYTES - used - size):
            raise TooManyRequestsError
        return size

    def proposed(self, size: int, reply: Reply[Any], request_id: RequestId, user: str) -> None:
        """Counts a response until it is recorded."""
        account = account_of(request_id.client, user)
        self._proposed.append((reply, account, size))
        self._proposed_bytes += size
        self._proposed_by_account[account] += size

    def _remove_finished(self) -> None:
        while self._proposed and self._proposed[0][0].done():
            _, account, size = self._proposed.popleft()
            self._proposed_bytes -= size
            self._proposed_by_account[account] -= size
            if not self._proposed_by_account[account]:
                del self._proposed_by_account[account]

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
