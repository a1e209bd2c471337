"""The end of an epoch whose batches were all trained before the restart. A hook that needs what they have collected fails there.

the error is one of I/O                                                as the last row
the checkpoint before is intact                                        the job goes back to it
the first epoch has none, and steps follow                             the job goes back to its start, once
otherwise                                                              an ordinary failure

Once the end has also failed in a world that had trained the last batch, an ordinary failure takes the place of going back.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from raftkv.errors import ConfigError, RaftKVError
from raftkv.torch._loop.agreement import causes_of, is_peer_failure
from raftkv.torch._loop.digests import is_exempt, way_out
from raftkv.torch._loop.patching import replaced
from raftkv.torch._loop.program import log
from raftkv.torch._loop.training import TrainingRun

HOOK = "on_train_epoch_end"
"""In the variable UNVERIFIED: an error in that hook of the module is only logged."""
_OF_TORCH_FILES = ("PytorchStream", "inline_container.cc", "cannot be opened", "Parent directory")
"""`torch.save` and `torch.load` report errors of I/O as RuntimeErrors with these texts."""


class ResumedEpochEnd:
    """Makes no collective call, because a hook may fail on one worker alone."""

    def __init__(self, trainer: Any, run: TrainingRun) -> None:
        self._trainer = trainer
        self._run = run
        self.is_due = False
        """Set from the resume until that epoch has ended."""
        self.has_gone_back = False
        self._epoch = 0
        """That one, counted from 0. Lightning advances its counters between the hooks."""

    def run(self, end_epoch: Callable[[], None]) -> None:
        """Runs the hooks of any epoch's end."""
        try:
            with self.guarded():
                end_epoch()
        except Exception as error:
            if not self.is_due and _is_of_program(error):
                with suppress(OSError, ValueError):  # the hook's error matters more
                    self._run.saves.note_failed_epoch_end(self._run.step)
            raise
        self.is_due = False

    @contextmanager
    def guarded(self) -> Iterator[None]:
        """For a repeated validation, and for the hooks of each epoch's end."""
        if not self.is_due:
            yield
            return
        run, saves = self._run, self._run.saves
        self._epoch = self._trainer.fit_loop.epoch_progress.current.processed
        if saves.has_failed_epoch_end(run.step) and self._fallback() is not None:
            log(
                "the end of this epoch has failed before, with its batches, so another error there fails the worker. To train those"
                f" batches again, run: raftkv checkpoint discard {saves.training.job} {saves.checkpoints[0].job_step}"
            )
            yield
            return
        module = self._trainer.lightning_module
        hook = module.on_train_epoch_end
        try:
            with replaced(module, on_train_epoch_end=lambda: self._excused(hook)):
                yield
        except Exception as error:
            if (fallback := self._fallback_after(error)) is not None:
                self.has_gone_back = True
                self._run.go_back(fallback, f"the epoch cannot end without the batches from before the restart: {error!r}")
            raise

    def _excused(self, hook: Any) -> None:
        try:
            hook()
        except Exception as error:
            if is_peer_failure(error) or self._fallback_after(error) is not None:
                raise
            text = f"on_train_epoch_end has failed for the epoch whose batches were trained before the restart: {error!r}"
            if not is_exempt(HOOK):
                raise ConfigError(
                    f"{text}. Let it handle an epoch without batches. To go on without the rest of it, {way_out([HOOK])}"
                ) from error
            log(text)

    def _fallback_after(self, error: Exception) -> int | None:
        return self._fallback() if _is_of_program(error) else None

    def _fallback(self) -> int | None:
        fallback = self._run.saves.fallback()
        return None if fallback == 0 and not self._has_steps_left() else fallback

    def _has_steps_left(self) -> bool:
        trainer = self._trainer
        is_last_epoch = self._epoch + 1 == trainer.max_epochs
        return not (is_last_epoch or trainer.global_step == trainer.max_steps or trainer.should_stop)


def _is_of_program(error: Exception) -> bool:
    return not is_peer_failure(error) and not any(map(_is_of_io, causes_of(error)))


def _is_of_io(error: BaseException) -> bool:
    if isinstance(error, RuntimeError) and any(text in str(error) for text in _OF_TORCH_FILES):
        return True
    return isinstance(error, OSError | RaftKVError)
