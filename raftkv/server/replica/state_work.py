"""All work that reads or writes one loaded state over several turns of the event loop.

    state loaded ---> a new StateWork ---Raft accepts a snapshot, or the node stops---> stopped, for good
                            ^                                                              |
                            '---------------- the snapshot is installed and loaded --------'

Loading takes many turns, in which the state is partly old and partly new. No work exists then: that of the old state cannot be resumed, and
that of the new one is not created yet. New background work on the state belongs here.
"""

from asyncio import AbstractEventLoop
from collections.abc import Callable
from math import inf

from raftkv.errors import RequestError, StorageError
from raftkv.server.replica.applier import Applier
from raftkv.server.replica.components import ReplicaComponents
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.read_scheduler import ReadScheduler
from raftkv.server.replica.version_gc import VersionGC
from raftkv.server.state.mvcc.sliced_work import SlicedWork


class StateWork:
    """Applies entries, answers reads and deletes compacted versions."""

    def __init__(
        self,
        components: ReplicaComponents,
        applier: Applier,
        loop: AbstractEventLoop,
        *,
        changed: Callable[[], None],
        failed: Callable[[BaseException], None],
        metrics: ReplicaMetrics,
    ) -> None:
        """`changed` is called when background work has rows to write, `failed` if the node must stop."""
        self.applier = applier
        self.reads = ReadScheduler(loop, components.clock, failed=failed)
        self.version_gc = VersionGC(
            components.machine.store, components.overlay, loop, changed=changed, failed=failed, metrics=metrics
        )

    def stop(self, rejection: Callable[[], RequestError]) -> None:
        """Drops all unfinished work. Requests that wait for it, and later ones, get that error."""
        self.applier.clear()
        self.applier.views.expire(inf, rejection)
        self.version_gc.stop(rejection)
        self.reads.stop(rejection)


def load_snapshot(components: ReplicaComponents) -> SlicedWork[None]:
    """Loads the state machine from the tables of an installed snapshot. Raises StorageError."""
    try:
        for _ in components.machine.load():
            yield
            assert not components.overlay.pending_rows, "a state was written while it was half loaded"
    except Exception as error:
        raise StorageError(f"the snapshot was installed, but cannot be loaded: {error}") from error
