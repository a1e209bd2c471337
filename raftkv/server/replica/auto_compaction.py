"""Automatic compaction of the history, by age or by number of revisions (etcd server/etcdserver/api/v3compactor).

Only the leader proposes compactions. Followers record revisions and times as well, so that a change of leader loses nothing.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import structlog

from raftkv._runtime.clock import Clock
from raftkv.errors import RequestError
from raftkv.pb.rpc import CompactionRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.state.auth.store import NODE
from raftkv.server.state.command import COMPACT, body

log = structlog.get_logger(__name__)

SAMPLES_PER_RETENTION = 10
"""Samples for each retention period: history may be kept for a tenth longer than configured."""
REVISION_PERIOD_S = 300.0
"""The interval in revision mode."""


class RevisionCompactor:
    """Keeps a number of revisions."""

    period_s = REVISION_PERIOD_S

    def __init__(self, retention: int, revision: Callable[[], int]) -> None:
        self._retention = retention
        self._revision = revision

    def target_revision(self) -> int:
        """The revision to compact at now; 0: none."""
        return max(self._revision() - self._retention, 0)


class PeriodicCompactor:
    """Keeps the revisions of a period of time."""

    def __init__(self, retention_s: float, revision: Callable[[], int], clock: Clock) -> None:
        self.period_s = retention_s / SAMPLES_PER_RETENTION
        self._retention_s = retention_s
        self._revision = revision
        self._clock = clock
        self._samples: deque[tuple[float, int]] = deque()

    def target_revision(self) -> int:
        """The revision to compact at now; 0: none. Call it every `period_s`."""
        now = self._clock.now()
        self._samples.append((now, self._revision()))
        old = 0
        while self._samples and self._samples[0][0] <= now - self._retention_s:
            old = self._samples.popleft()[1]
        return old


Compactor = RevisionCompactor | PeriodicCompactor


async def run_auto_compaction(replica: Replica, compactor: Compactor) -> None:
    """Proposes compactions when they are due and this node leads. Runs until it is cancelled."""
    while True:
        target = compactor.target_revision()
        if target > replica.store.compact_revision and replica.is_leader:
            with suppress(RequestError):
                await replica.propose(body(COMPACT, CompactionRequest(revision=target).SerializeToString()), auth_info=NODE)
                log.info("compacted", revision=target)
        await asyncio.sleep(compactor.period_s)
