"""`checkpoint.steps` outside a job. The folder alone has its checkpoints, and nothing is reported."""

import os
import re
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Self, cast

from raftkv._adoption import DECLINED
from raftkv.client.jobs.worker import Place
from raftkv.torch._loop.program import Program, program_at
from raftkv.training.fence import Fence
from raftkv.training.manifest import World
from raftkv.training.resume import Record, mark_succeeded

LOCAL = "local"
"""The job's name in the manifests."""


class _NoJob:
    """In place of a `BlockingWorker` and of its `BlockingSteps`."""

    def steps(self) -> AbstractContextManager[Self]:
        return nullcontext(self)

    def preemption(self, **_: Any) -> AbstractContextManager[None]:
        return nullcontext()

    paused = restoring = saving = preemption

    def announce(self, *_args: Any, **_: Any) -> bool:
        return False

    def done(self, _: object) -> None:
        pass

    limit_sizes = done


def begin_outside() -> None:
    """Creates the state of this process. The workers of a declined adoption continue the job that it names."""
    named = re.search(r"(?:^|,)\s*job\s*=\s*([^,]*[^,\s])", os.environ.get(DECLINED, ""))
    program_at(Place(named[1] if named else LOCAL, "", 0), lambda place, fence: _Outside(place, cast("Any", None), fence))


class _Outside(Program):
    """It has no client."""

    @property
    def job(self) -> _NoJob:
        return _NoJob()

    def report_sizes(self, trained: Sequence[int], whole_batch: Sequence[int]) -> None:
        pass

    def limit_sizes(self, worker_counts: Sequence[int], reason: str, entries: Sequence[str] = ()) -> None:
        pass

    def forget(self, step: int, *, wait: float) -> None:
        pass

    def identify(self) -> None:
        pass

    def add_fence(self, folder: str) -> None:
        self.fences.setdefault(folder, Fence(folder, self.place.job, 0))

    def is_of_this_run(self, world: World) -> bool:  # noqa: ARG002
        return False

    def read_record(self, job: str) -> Record:  # noqa: ARG002
        return Record()

    def close(self) -> None:
        """Without an agent, a program has succeeded if its last training has finished, and no exception has ended it."""
        if self.last is not None and self.last.finished and not hasattr(sys, "last_value"):
            for folder in self.fences:
                with suppress(OSError):
                    mark_succeeded(self.place.job, folder)
