"""What the integrations of frameworks share: a training run that reports its steps, stops at the agreed one, and resumes."""

import math
import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple, NoReturn

from raftkv.client import BlockingClient
from raftkv.client.jobs.blocking import BlockingPreemption
from raftkv.client.jobs.worker import JOB, TOKEN
from raftkv.errors import ConfigError


def in_job() -> bool:
    """Whether an agent of raftkv has started this process."""
    return JOB in os.environ and TOKEN in os.environ


def connect() -> BlockingClient:
    """A client of the job's cluster. Its calls wait for the cluster, because an error would end the training."""
    return BlockingClient(timeout=math.inf)


def absolute(location: str | os.PathLike[str]) -> str:
    """A path that does not depend on the working directory; URLs stay as they are."""
    text = os.fspath(location)
    return text if "://" in text else str(Path(text).absolute())


class Saved(NamedTuple):
    """A complete checkpoint with one location for all workers."""

    step: int
    location: str

    def readable(self) -> str:
        """Returns the location. Raises ConfigError if it is missing: with an older checkpoint, this worker could differ from the others."""
        if "://" not in self.location and not Path(self.location).exists():
            raise ConfigError(
                f"the checkpoint of step {self.step} is not at {self.location}: all nodes need the same file system."
                f" If it was deleted, run `raftkv checkpoint discard {os.environ[JOB]} {self.step}`"
            )
        return self.location


def latest(client: BlockingClient) -> Saved | None:
    """The checkpoint to resume from; the same for all workers of a world until they announce another."""
    found = client.job().latest(rank=0)
    return None if found is None else Saved(found.step, found.shards[0].location)


class TrainingRun:
    """The blocks of a worker's training loop, for frameworks that call hooks. Steps are counted from 1."""

    def __init__(self, client: BlockingClient, blocks: ExitStack) -> None:
        """For `training_run`."""
        self.client = client
        self._job = client.job()
        self.steps = blocks.enter_context(self._job.steps())
        self._section = blocks.enter_context(ExitStack())
        self._loop = blocks.enter_context(ExitStack())
        self._notice: BlockingPreemption | None = None
        self.announced: int | None = None
        """The step of this worker's last checkpoint."""

    def section(self, section: AbstractContextManager[None] | None) -> None:
        """Ends the current section of `steps`, and begins this one."""
        self._section.close()
        if section is not None:
            self._section.enter_context(section)

    def begin_loop(self) -> None:
        """From now on signals are notices. Before, there is nothing to save."""
        self._loop.close()
        self._notice = self._loop.enter_context(self._job.preemption())

    def end_loop(self) -> None:
        """Restores the signal handlers."""
        self._loop.close()

    def stop_after(self, step: int, *, last: bool) -> bool:
        """Reports a step, and returns whether to save and `stop`. After the `last` step the program finishes instead."""
        assert self._notice is not None, "begin_loop comes first"
        self.steps.done(step)
        return not last and self._notice.stop_at(step)

    def announce(self, step: int, location: str | os.PathLike[str]) -> None:
        """Reports that this worker has saved its part. Of several copies of a step, the first counts."""
        if step != self.announced:
            self._job.announce(step, absolute(location), by_worker=True)
            self.announced = step

    def stop(self) -> NoReturn:
        """Ends the process, so that the code after the training does not take the model for finished."""
        self.end_loop()
        if self._job.place.worker == 0:
            sys.stderr.write(f"raftkv: stopped after step {self.announced}, which is saved\n")
        raise SystemExit(0)


@contextmanager
def training_run() -> Iterator[TrainingRun]:
    """Connects this worker to its job."""
    with connect() as client, ExitStack() as blocks:
        yield TrainingRun(client, blocks)
