"""The end of an epoch whose batches were all trained before the restart. A hook that needs what they have collected fails there.

The job then goes back to the checkpoint before. Without one, and after an error of I/O, an error of the module's
`on_train_epoch_end` is a warning, and any other is an ordinary failure.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from raftkv.errors import RaftKVError
from raftkv.torch._loop.agreement import causes_of, is_peer_failure
from raftkv.torch._loop.patching import replaced
from raftkv.torch._loop.program import log
from raftkv.torch._loop.training import TrainingRun
from raftkv.training.manifest import Manifest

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

    @contextmanager
    def guarded(self) -> Iterator[None]:
        """For a repeated validation, and for the hooks of each epoch's end."""
        if not self.is_due:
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
            log(
                f"WARNING: on_train_epoch_end has failed for the epoch whose batches were trained before the restart: {error!r}"
            )

    def _fallback_after(self, error: Exception) -> Manifest | None:
        if is_peer_failure(error) or any(map(_is_of_io, causes_of(error))):
            return None
        return self._run.saves.fallback()


def _is_of_io(error: BaseException) -> bool:
    if isinstance(error, RuntimeError) and any(text in str(error) for text in _OF_TORCH_FILES):
        return True
    return isinstance(error, OSError | RaftKVError)
