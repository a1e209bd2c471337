import pytest

from raftkv.pb.rpc import CompactionRequest, PutRequest
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.version_gc import MAX_PAUSE_S, MAX_PENDING_ROWS, PAUSE_FACTOR, PAUSE_S, VersionGC
from raftkv.server.state.mvcc.store import MvccStore
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay


class LoopOfBusyMachine:
    """Runs one timer after the other. Between two looks at the clock `step_s` have passed."""

    def __init__(self, step_s: float) -> None:
        self.step_s = step_s
        self.now = 0.0
        self.pauses: list[float] = []
        self.timers = []

    def time(self) -> float:
        self.now += self.step_s
        return self.now

    def call_later(self, delay, callback):
        self.pauses.append(delay)
        self.timers.append(callback)
        return callback

    def run(self) -> None:
        while self.timers:
            self.timers.pop()()


@pytest.mark.parametrize(
    ("step_s", "pause_s"),
    [(0.0001, PAUSE_S), (0.01, PAUSE_FACTOR * 0.01), (60.0, MAX_PAUSE_S)],
    ids=["quick", "slow", "suspended"],
)
def test_requests_get_most_of_the_time_however_long_a_step_takes(step_s: float, pause_s: float) -> None:
    overlay = Overlay(MemoryEngine())
    store = MvccStore(overlay)
    for number in range(3000):
        store.put(PutRequest(key=b"%d" % (number % 1000)))
    store.compact(CompactionRequest(revision=store.revision))
    loop = LoopOfBusyMachine(step_s)
    gc = VersionGC(store, overlay, loop, changed=lambda: None, failed=pytest.fail, metrics=ReplicaMetrics())
    gc.wake()
    loop.run()
    assert not store.gc_pending
    assert len(loop.pauses) > 2
    assert loop.pauses[1:] == pytest.approx([pause_s] * (len(loop.pauses) - 1))


def test_deletion_polls_a_hanging_disk_less_and_less_often_and_resumes_at_full_speed() -> None:
    engine = MemoryEngine()
    overlay = Overlay(engine)
    store = MvccStore(overlay)
    for _ in range(2000):
        store.put(PutRequest(key=b"key"))
    store.compact(CompactionRequest(revision=store.revision))
    batch = Batch(rows=overlay.seal())
    for _ in range(MAX_PENDING_ROWS):
        overlay.delete(Table.META, b"absent")
    loop = LoopOfBusyMachine(0.0001)
    VersionGC(store, overlay, loop, changed=lambda: None, failed=pytest.fail, metrics=ReplicaMetrics()).wake()
    while sum(loop.pauses) < 5.0:
        loop.timers.pop()()
    assert store.gc_pending
    assert len(loop.pauses) < 100
    assert max(loop.pauses) == MAX_PAUSE_S

    engine.write(batch, sync=False)
    overlay.seal()
    overlay.written()
    overlay.written()
    loop.pauses.clear()
    loop.run()
    assert not store.gc_pending
    assert set(loop.pauses) == {PAUSE_S}
