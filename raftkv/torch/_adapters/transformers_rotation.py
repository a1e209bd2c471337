"""Applies `save_total_limit` after a checkpoint's manifest is written, so that a complete checkpoint exists at all times.

The rotation chooses directly after the save, as without raftkv, because a later hook may add directories that it would count:

    the directory that it chooses                                   is
    the latest usable checkpoint                                    kept
    an earlier one, while a planned stop may overwrite the latest   deleted in `finish`
    any other                                                       deleted

A deletion renews the time of a directory, so after a kill its remains would count as a recent checkpoint. Therefore the manifest is
marked first, and the next rotation begins by deleting what has the mark.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import transformers
from transformers import Trainer
from transformers.trainer_utils import PREFIX_CHECKPOINT_DIR

from raftkv.errors import ConfigError
from raftkv.torch._adapters import transformers_private as private
from raftkv.torch._adapters.transformers_data import OLDEST
from raftkv.torch._loop.patching import guarded_rmtree, is_older
from raftkv.torch._loop.program import absolute
from raftkv.torch._loop.saves import Saves
from raftkv.training import manifest
from raftkv.training.manifest import Manifest

_UNREADABLE = OSError, ValueError, ConfigError


class _RepeatedDeletion(BaseException):
    """Ends a program's rotation that would try to delete a kept checkpoint for ever."""


class Rotation:
    """Runs the Trainer's rotation or the program's, or replaces it. No method is collective."""

    def __init__(self, trainer: Trainer, saves: Saves) -> None:
        self._trainer = trainer
        self._saves = saves
        self._postponed: list[Callable[[], None]] = []

    def run(self, folder: str, *, may_overwrite: bool) -> None:
        """Follows a save. `may_overwrite`: whether a planned stop may save that step again, before `finish`."""
        saves, limit = self._saves, self._trainer.args.save_total_limit or 0
        self._postponed = []
        if not saves.writes:
            return
        best = absolute(self._trainer.state.best_model_checkpoint or "")
        if limit > 0:
            self._delete_remains(folder, best)
        if limit > 0 and self._replaces_trainers():
            beyond = partial(saves.beyond, only_present=True)
            counts_best = not saves.has_diverged and any(each.location == best for each in beyond(limit))
            old = [each for each in beyond(max(1, limit - counts_best)) if each.location != best]
            self._postponed.append(partial(self._delete, old, limit))
        elif private.has_own_rotation(self._trainer):  # it may delete by other means than the guarded one
            self._postponed.append(partial(self._rotate, folder, may_overwrite=False))
        else:
            self._rotate(folder, may_overwrite=may_overwrite)
        if not may_overwrite:
            self.finish()

    def finish(self) -> None:
        """The latest checkpoint is final."""
        while self._postponed:
            self._postponed.pop(0)()

    def _rotate(self, folder: str, *, may_overwrite: bool) -> None:
        with suppress(_RepeatedDeletion), guarded_rmtree(partial(self._may_delete, set(), may_overwrite=may_overwrite)):
            private.rotate(self._trainer, folder, by_time=not is_older(transformers.__version__, OLDEST))

    def _replaces_trainers(self) -> bool:
        """Whether the Trainer's rotation would choose a checkpoint that the job needs."""
        saves = self._saves
        if saves.has_diverged:
            return True
        if private.has_own_rotation(self._trainer) or not saves.checkpoints:
            return False
        return saves.has_unusable or not _sorts_last(saves.checkpoints[0])

    def _delete(self, old: list[Manifest], limit: int) -> None:
        saves = self._saves
        for each in old:
            if saves.may_change(each) and not saves.is_reserve(each):
                _mark(each.location)
        saves.delete(old, f"it is beyond save_total_limit={limit}", keep_records=not saves.has_diverged)

    def _may_delete(self, kept: set[str], path: str, *, may_overwrite: bool) -> bool:
        if path in kept:
            raise _RepeatedDeletion
        if not self._is_needed(path):
            earlier = (os.path.realpath(each.location) for each in self._saves.checkpoints if not each.is_copy)
            if not (may_overwrite and path in earlier):
                _mark(path)
                return True
            self._postponed += [partial(_mark, path), partial(manifest.remove, path, "the rotation has chosen it")]
        kept.add(path)
        return False

    def _is_needed(self, path: str) -> bool:
        needed = [*self._saves.checkpoints[:1], *filter(self._saves.is_reserve, self._saves.checkpoints)]
        return any(os.path.realpath(each.location) == os.path.realpath(path) for each in needed)

    def _delete_remains(self, folder: str, best: str) -> None:
        """A kill just before the first manifest or after the last leaves an empty directory. A later step's may be the program's."""
        for path in Path(folder).glob(f"{PREFIX_CHECKPOINT_DIR}-*/"):
            step = path.name.partition("-")[2]
            if not step.isdecimal() or str(path) == best or path.is_symlink() or self._is_needed(str(path)):
                continue
            with suppress(*_UNREADABLE):
                if (saved := manifest.read(str(path))) is None:
                    is_empty = all(each.name.startswith(f"{manifest.NAME}.") for each in path.iterdir())
                    if is_empty and int(step) < self._trainer.state.global_step:
                        manifest.remove(str(path), "it is empty")
                elif saved.removal_due and not saved.is_copy:
                    manifest.remove(str(path), "its deletion was interrupted")


def _mark(location: str) -> None:
    with suppress(*_UNREADABLE):  # a full disk must not prevent the deletion that frees it
        if (saved := manifest.read(location)) is not None:
            replace(saved, removal_due=True).write()


def _sorts_last(latest: Manifest) -> bool:
    """Whether the Trainer's rotation takes it for the latest. That sorts by time, or by step if all times are within a second."""
    path = Path(latest.location)
    try:
        saved_at = path.stat().st_mtime
        for other in path.parent.glob(f"{PREFIX_CHECKPOINT_DIR}-*/"):
            step = other.name.rpartition("-")[2]
            if other == path or not step.isdecimal():
                continue
            margin_s = 1 if int(step) > latest.step else 0
            if other.stat().st_mtime > saved_at - margin_s:
                return False
    except OSError:  # the program has moved a checkpoint
        return True
    return True
