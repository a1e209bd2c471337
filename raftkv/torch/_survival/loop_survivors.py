"""One interface for what the survivors of `checkpoint.steps` do after a failure: nothing, save (survivors.py), or stay (handover.py).

adopt -> restore -> start -> (step_done, check_replicas)* -> finish
"""

from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from raftkv.errors import RaftKVError
from raftkv.torch._loop.agreement import any_worker, from_first_worker, world_rank, world_size
from raftkv.torch._loop.digests import Digests, way_out
from raftkv.torch._loop.generators import States, get_states
from raftkv.torch._loop.moved_entries import Marks
from raftkv.torch._loop.program import log
from raftkv.torch._loop.state import State, as_checkpoint, holders_of, keys_of, state_dicts
from raftkv.torch._loop.torch_private import check_for_saving_alone
from raftkv.torch._loop.training import TrainingRun
from raftkv.torch._loop.verified_state import VerifiedState, save_as_survivor
from raftkv.torch._survival.abort_window import AbortWindow
from raftkv.torch._survival.finished_step import sharding_of
from raftkv.torch._survival.handover import KeptState
from raftkv.torch._survival.survivors import Survivor
from raftkv.training import manifest
from raftkv.training.manifest import Manifest, Progress


class Restored(NamedTuple):
    """Where a loaded state stands."""

    step: int
    workers: int
    """That have trained it; 0: unknown."""
    generators: States


class Survivors:
    """Those that keep nothing. All workers make the same calls."""

    def __init__(self, window: AbortWindow | None = None) -> None:
        self.window = window or AbortWindow()
        """Only workers that stay request an abort."""

    @property
    def keep_state(self) -> bool:
        """Whether they call the `state_dict`s after each step."""
        return False

    def adopt(self, steps: Generator[int]) -> None:
        """Takes the generator of the loop, which must not outlive its world."""

    def restore(self, _run: TrainingRun, _verified: VerifiedState, _saved: Manifest | None, /) -> Restored | None:
        """Comes before the load of the checkpoint, and replaces it unless the result is None."""
        return None

    def start(self, run: TrainingRun, verified: VerifiedState, close_loop: Callable[[BaseException], None], /) -> None:
        """The state is loaded. `close_loop` ends the training with an uncaught exception."""

    def step_done(self, step: int, progress: Progress, /) -> None:
        """The body of the loop has ended."""

    def check_replicas(self, run: TrainingRun, location: str, /) -> None:
        """A save to this location has compared the replicas, and has not written the state yet."""

    def refuse(self, obstacle: str) -> None:
        """From now on the last regular checkpoint counts, for this reason."""

    def finish(self) -> None:
        """The training has finished."""


def survivors_of_loop(write_timeout_s: float | None) -> Survivors:
    """Inside `in_each_world` they stay, whatever `survivors_save` is."""
    if KeptState.current is not None:
        return _Staying(KeptState.current)
    return Survivors() if write_timeout_s is None else _Saving(write_timeout_s)


class _Saving(Survivors):
    def __init__(self, timeout_s: float) -> None:
        super().__init__()
        self._timeout_s = timeout_s

    @property
    def keep_state(self) -> bool:
        return not self._survivor.obstacle

    def restore(self, _run: TrainingRun, verified: VerifiedState, _saved: Manifest | None, /) -> None:
        if not sharding_of(holders_of(verified.state)):
            verified.note_initial(verified.describe())

    def start(self, run: TrainingRun, verified: VerifiedState, close_loop: Callable[[BaseException], None], /) -> None:
        check_for_saving_alone()
        state = verified.state
        rank = world_rank()
        workers = world_size()

        def capture() -> tuple[State, Callable[[], tuple[States, Marks]]]:
            drawn = get_states()
            values = state_dicts(state)
            marks = verified.moved.marks(state, values)
            return values, lambda: (drawn, marks)  # a function is not copied again

        def write(captured: Any, location: str) -> None:
            values, of_rank = captured
            drawn, marks = of_rank()
            save_as_survivor(as_checkpoint(state, values), {rank: drawn}, marks, workers, location)

        self._survivor = Survivor(run, capture, holders_of(state))
        self._survivor.close_loop = close_loop
        if self.keep_state:
            keys = keys_of(state_dicts(state))
            if any_worker(keys != from_first_worker(lambda: keys))[0]:
                self.refuse("the keys of the state differ between the workers")
        self._survivor.start(self._timeout_s, run.training.folder, write)
        verified.survey(with_new_optimizers=self.keep_state)

    def step_done(self, step: int, progress: Progress, /) -> None:
        if self._survivor.has_applied(step):
            self._survivor.step_done(progress)

    def refuse(self, obstacle: str) -> None:
        self._survivor.refuse(obstacle)


class _Staying(Survivors):
    def __init__(self, kept: KeptState) -> None:
        super().__init__(kept.window)
        self._kept = kept
        self._stayed_at: int | None = None
        """The step after which this world has begun, if a worker has stayed and no later step has been compared."""

    @property
    def keep_state(self) -> bool:
        return not self._whole.obstacle

    def adopt(self, steps: Generator[int]) -> None:
        self._kept.loops.add(steps)

    def restore(self, run: TrainingRun, verified: VerifiedState, saved: Manifest | None, /) -> Restored | None:
        if not sharding_of(holders_of(verified.state)):
            verified.note_initial(self._kept.remembered(run, verified.describe))
        label = self._kept.restore(run, verified.state, saved)
        if label is None:
            return None
        verified.check_resume(Digests(label.workers, {}))
        return Restored(label.step, label.workers, self._kept.generators)

    def start(self, run: TrainingRun, verified: VerifiedState, _close_loop: Callable[[BaseException], None], /) -> None:
        self._whole = self._kept.watch(run, verified.state)
        if any_worker(self._kept.worlds > 1)[0]:
            self._stayed_at = run.step
        if not run.saves.workers_may_stay:
            self._kept.stop_staying()
            self.refuse("workers stay no more, because that has made the replicas diverge")
        verified.survey(with_new_optimizers=self.keep_state)

    def check_replicas(self, run: TrainingRun, location: str, /) -> None:
        """A survivor keeps what no `state_dict` has, such as a counter of its optimizer, and a new worker lacks that."""
        if self._stayed_at in {None, run.step}:
            return
        self._stayed_at = None
        saves = run.saves
        if not saves.has_diverged or not saves.checkpoints:
            return
        good = saves.checkpoints[0]
        if good.diverged or any_worker(saves.writes and bool(good.damage()))[0]:
            return
        saves.amend(workers_may_stay=False)
        if saves.writes:
            manifest.remove(location, "this save was begun by diverged replicas")
        self._kept.stop_staying()
        any_worker(False)  # no worker can stay when the round ends
        reason = (
            "the replicas have diverged after workers stayed. New processes replace all workers, which stay no more. Put all that"
            f" changes the weights into a state_dict. If the difference is intended, {way_out(['replicas'])}"
        )
        if saves.writes:
            run.go_back(good.step, reason)
        any_worker(False)  # an earlier exit would use up a restart
        raise RaftKVError(reason)

    def step_done(self, step: int, _progress: Progress, /) -> None:
        if self._whole.has_applied(step):
            self._whole.step_done(step)

    def refuse(self, obstacle: str) -> None:
        if self.keep_state:
            self._whole.close(obstacle)
            log(f"{obstacle}, so after a failure the workers load the last checkpoint")

    def finish(self) -> None:
        self._kept.unwatch()
