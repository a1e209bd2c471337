"""The sizes at which a training has worked, and the return to them where there are no trials (sizes.py): under other
launchers than torchrun.

A program may need even batches, which raftkv cannot know: 8 and 8 samples become 5, 5 and 6 on a third worker. The worker that
gets the exception limits the job's sizes before it exits. That ends the world without a failure, so it uses up no restart.

A size that has trained before is never blamed, because there the cause is more likely a broken node, which the cluster excludes.
"""

import os
import sys
from contextlib import suppress
from dataclasses import replace
from types import TracebackType

from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.worker import SIZE_TRIALS
from raftkv.torch._loop.agreement import is_peer_failure, world_size
from raftkv.torch._loop.program import Program
from raftkv.training import manifest
from raftkv.training.manifest import Manifest


class Growth:
    """The numbers of workers that one training has tried. Its manifests pass them on. No method is a collective call."""

    def __init__(self, program: Program, resumed: Manifest | None) -> None:
        self._program = program
        self._size = world_size()
        self.trained_sizes = [] if resumed is None else resumed.trained_sizes
        self.failed_sizes: list[int] = []
        self._grown_from: Manifest | None = None
        """Set until a step has succeeded at a new and larger size."""
        if resumed is None or os.environ.get(SIZE_TRIALS):
            return
        self.failed_sizes = [each for each in resumed.failed_sizes if each != self._size]
        if self.trained_sizes and self._size > self.trained_sizes[-1] and self._size not in self.trained_sizes:
            self._grown_from = resumed
            self._excepthook = sys.excepthook
            sys.excepthook = self._on_uncaught

    def succeed(self) -> None:
        """A step or the whole training has finished in this world."""
        self._grown_from = None
        self.trained_sizes = [*(each for each in self.trained_sizes if each != self._size), self._size]

    def end(self, error: BaseException | None) -> None:
        """The training has ended, by this exception if there is one."""
        saved = self._grown_from
        if saved is None or not isinstance(error, Exception) or is_peer_failure(error):
            return
        self._grown_from = None
        sizes = {*range(1, self.trained_sizes[-1]), *self.trained_sizes} - {*self.failed_sizes}
        if self._program.sizes:
            sizes &= {*self._program.sizes}
        if not sizes:
            return
        log_line(
            f"WARNING: no step has succeeded on {self._size} workers ({error!r}). If --nnodes admits it, the job returns to"
            f" {self.trained_sizes[-1]} workers, and further nodes stay spares"
        )
        if self._program.sizes:  # the next world sets its own limit again, which must leave this size out
            self._note_failure(saved.location)
        self._program.job.limit_sizes(sorted(sizes))

    def _note_failure(self, location: str) -> None:
        """Reads the manifest again, because a repeated evaluation may have replaced the checkpoint."""
        with suppress(OSError, ValueError):
            if saved := manifest.read(location):
                replace(saved, failed_sizes=[*self.failed_sizes, self._size]).write()

    def _on_uncaught(self, kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        """A loop without a `with` block does not see its exception."""
        try:
            self.end(error)
        finally:
            self._excepthook(kind, error, trace)
