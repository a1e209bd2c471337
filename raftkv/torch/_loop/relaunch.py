"""Decides what a launch resumes.

The first row that applies counts:

the launch                                                                   resumes
is a restart, or a scheduler's retry                                         the job's latest checkpoint
names the last checkpoint                                                    the latest usable one where it saves
newly names another                                                          that one
has RAFTKV_RESUME_FROM=latest                                                the folder's latest usable one
names a job in that variable                                                 that job's latest, if it is this one or this has none
has the job, command, script, folder and initial hyperparameters of a        the job's latest checkpoint
program that has not succeeded
finds no checkpoint of the job, and none where it saves                      nothing
any other                                                                    fails, before it changes a file
"""

import os
import posixpath
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NoReturn

from raftkv.client.jobs.attempts import AgentStart
from raftkv.client.jobs.worker import JOB_NAMING
from raftkv.errors import ConfigError
from raftkv.torch._loop.launches import differences, is_restart, is_retry
from raftkv.torch._loop.named_checkpoint import (
    Named,
    is_resumable,
    is_unrecorded,
    plain_checkpoints,
    read_named,
    resolved,
    step_of,
)
from raftkv.torch._loop.program import absolute, in_job
from raftkv.torch._loop.records import choose_checkpoint, choose_latest
from raftkv.training import storage
from raftkv.training.fence import is_in_first_save
from raftkv.training.manifest import Launch, Manifest, Origin
from raftkv.training.resume import (
    LATEST,
    RESUME_FROM,
    Choice,
    Record,
    Training,
    highest_serial,
    last_of,
    latest_job,
    own_and_nearby,
)


@dataclass(frozen=True, slots=True)
class Request:
    """What a program requests, and where its framework saves."""

    named: Named
    resume_from: str
    save_folders: Sequence[str]
    """Those directly in which this launch saves. With versions of a logger, they are not the training's folder."""
    patterns: Sequence[str]
    """Match the framework's checkpoints."""
    is_first: bool
    """Whether no earlier training of the program has had one of `save_folders`."""


class Relaunch:
    """For the first worker. Changes no file."""

    def __init__(
        self,
        training: Training,
        request: Request,
        launch: Launch,
        agents: Sequence[AgentStart | None],
        record_of: Callable[[str], Record],
    ) -> None:
        self._training, self._request, self._launch, self._record_of = training, request, launch, record_of
        self._own, self._nearby = own_and_nearby(training, record_of(training.job))
        self._named = absolute(request.named.path) if request.named.path else ""
        self._last = last_of(self._own)
        of_job = [each for each in self._nearby if each.job == training.job and training.number == 0]
        self._reference = reference = self._last or last_of(of_job)
        """The checkpoint of the launch before."""
        self.is_restart = reference is not None and is_restart(launch, reference, agents)
        before = None if reference is None else reference.launch
        self._is_same_launch = self.is_restart or (before is not None and is_retry(launch, before))

    def choose(self) -> Choice:
        """Raises ConfigError."""
        training, resume_from = self._training, self._request.resume_from
        earlier = "" if training.has_consent else resume_from
        if self._is_same_launch and self._last is not None:
            return choose_checkpoint(training, self._record_of, earlier)
        if self._names_last():
            return self._latest(self._nameable())
        if self._named and self._is_newly_named():
            return self.leave_behind()
        if training.has_consent:
            return self._latest(self._own + self._in_folder())
        has_consent = resume_from == training.job or (bool(resume_from) and self._last is None)
        if not (has_consent or self._is_same_launch):
            self._compare()
        if not has_consent:
            self._check_others()
        choice = choose_checkpoint(training, self._record_of, earlier)
        if choice.usable and not has_consent and self._last is not None and self._last.launch is not None:
            choice.compared = self._last
        return choice

    def _in_folder(self) -> list[Manifest]:
        """A job with checkpoints is overtaken only where it saves: other versions of a logger may be other experiments."""
        if self._last is not None:
            return self._where_it_saves()
        return [each for each in self._nearby if each.is_in(self._training.folder)]

    def _where_it_saves(self) -> list[Manifest]:
        return [each for each in self._nearby if self._is_where_it_saves(each.location)]

    def _is_where_it_saves(self, location: str) -> bool:
        return resolved(posixpath.dirname(location)) in map(resolved, self._request.save_folders)

    @cached_property
    def _plain(self) -> list[Manifest]:
        """They do not name their training, so only the program's first one there has them."""
        return plain_checkpoints(self._request.save_folders, self._request.patterns) if self._request.is_first else []

    def _nameable(self) -> list[Manifest]:
        """Those of which a program may name the last. Up to 0.9, manifests do not order jobs, so the named one decides."""
        found = self._own + self._where_it_saves()
        if (saved := self._named_among(found)) is None or any(each.origin for each in found):
            return found
        return [each for each in found if each.job == saved.job]

    def _named_among(self, checkpoints: Sequence[Manifest]) -> Manifest | None:
        return next((each for each in checkpoints if resolved(each.location) == resolved(self._named)), None)

    def _names_last(self) -> bool:
        """A later checkpoint that is unusable counts as the last too. No program finds a survivor's, or an export."""
        training, named = self._training, self._named
        if not named:  # Lightning finds none without `save_last`
            return self._request.named.means_last and bool(self._where_it_saves() or self._plain)
        found = self._nameable()
        saved = self._named_among(found)
        if saved is None or read_named(saved.location) is None:
            if not self._is_where_it_saves(named) or (self._is_recorded_name() and not is_resumable(named)):
                return False
            highest = max((each.step for each in found + self._plain), default=None)
            is_beyond = highest is not None and storage.exists(named) and (step_of(named) or 0) > highest
            return self._request.named.means_last or is_beyond
        if saved.training != training.name:
            return False
        if self._request.named.means_last or saved.unfinished:
            return True
        found = [each for each in found if saved.is_copy or not each.is_copy]
        job = latest_job(training, found)
        line = [each for each in found if (each.job, each.training) == (job, training.name) and not each.unfinished]
        origin = (last_of(line) or saved).origin or Origin()
        steps = [each.step for each in line if each.serial > origin.serial and not each.survivor]
        steps += [each.step for each in self._later_plain(origin)]
        return saved.job == job and saved.serial > origin.serial and saved.step >= max(steps, default=0)

    def _later_plain(self, origin: Origin) -> list[Manifest]:
        return [each for each in self._plain if each.step > origin.step and not is_unrecorded(each.location)]

    def _before(self) -> Manifest | None:
        """The last checkpoint of the training that this launch would continue or overwrite, of any job."""
        training, earlier = self._training, self._request.resume_from
        others = self._in_folder() if training.has_consent else self._where_it_saves()
        if earlier and not training.has_consent and self._last is None:
            others, _ = own_and_nearby(replace(training, job=earlier), self._record_of(earlier))
        others = [each for each in others if each.training == training.name and (each.origin or self._last is None)]
        return last_of(self._own + others)

    def _is_recorded_name(self) -> bool:
        """An older manifest lacks the name, so then the command decides."""
        if (saved := self._before()) is None or (before := saved.launch) is None:
            return saved is not None and saved.job in {self._training.job, self._request.resume_from}
        return before.command == self._launch.command if before.named is None else before.named == self._launch.named

    def _is_newly_named(self) -> bool:
        """A recorded name is new again if a run without raftkv has saved a later step under it."""
        if (saved := self._before()) is None:
            return not self._record_of(self._training.job).without_manifest
        return not self._is_recorded_name() or (read_named(self._named) is None and (step_of(self._named) or 0) > saved.step)

    def leave_behind(self) -> Choice:
        """The training begins elsewhere than at the job's checkpoints, which no later world resumes."""
        training = self._training
        try:
            choice = choose_checkpoint(training, self._record_of)
        except ConfigError:  # this node may not see the job's checkpoints, and must not overwrite them from an earlier step
            is_own = (saved := read_named(self._named)) is not None and saved.job == training.job
            if not (self._last or is_own or (step_of(self._named) or 0) >= max(self._record_of(training.job).steps, default=0)):
                raise
            choice = Choice()
        return self._without_own(choice)

    def _without_own(self, choice: Choice, plain: Manifest | None = None) -> Choice:
        serial = highest_serial(self._training, self._nearby, self._own)
        step = max((each.step for each in self._plain), default=0)
        return replace(choice, usable=[], serial=serial, origin=Origin(serial, step), plain=plain)

    def _latest(self, checkpoints: Sequence[Manifest]) -> Choice:
        """With or without a manifest. Of equal steps without one, the named checkpoint comes first."""
        try:
            choice = choose_latest(self._training, self._record_of, checkpoints)
        except ConfigError:  # a run without raftkv may have rotated them
            plain = self._later_plain(Origin(0, max((each.step for each in self._own), default=1) - 1))
            if not plain:
                raise
            choice = Choice()
        else:
            plain = self._later_plain(choice.origin) if choice.usable else self._plain
            plain = [each for each in plain if not choice.usable or each.step > choice.usable[0].step]
        if not plain:
            return choice
        named = self._named_among([each for each in plain if each.step == plain[0].step])
        return self._without_own(replace(choice, messages=[]), named or plain[0])

    def _compare(self) -> None:
        saved, folder = self._reference, self._training.folder
        if saved is None or saved.launch is None or (saved.unfinished and not saved.follows_save):
            return
        is_own = saved is self._last
        found = differences(self._launch if is_own else replace(self._launch, hyperparameters={}), saved.launch)
        if is_own and not saved.is_in(folder):
            found.append(f"the folder {folder} instead of {saved.folder}")
        if found or saved.succeeded:
            refuse(saved, found, folder)

    def _check_others(self) -> None:
        """The saves of this job would overwrite or rotate the checkpoints of another, or of a run without raftkv."""
        training = self._training
        if not self._request.is_first:
            return
        found = self._where_it_saves()
        others = [each for each in found if each.job != training.job and (not each.unfinished or each.has_last_file())]
        if (last := self._last) is not None:
            others = [each for each in others if each.origin and each.training == last.training and each.serial > last.serial]
        elif is_in_first_save(training.folder, training.job) or self._record_of(training.job).without_manifest:
            return
        elif not any(each.job == training.job for each in found):
            others += self._plain
        if others:
            latest = max(others, key=lambda each: (each.serial, each.step))
            owner = f"job {latest.job}" if latest.job else "a run without raftkv"
            raise ConfigError(
                f"{training.folder} has checkpoints of {owner}, such as {latest.location}, and this is job {training.job}."
                f" Nothing was changed. {_remedies(training.job, needs_id=last is not None)}"
            )


def refuse(saved: Manifest, found: Sequence[str], folder: str) -> NoReturn:
    """`found`: how this launch differs from that of the checkpoint; empty: its program has succeeded."""
    cause = f"this launch has {', '.join(found)}" if found else "its program has succeeded, so no step would run"
    text = f"job {saved.job} has the checkpoint of an earlier launch ({saved.location}), but {cause}. Nothing was changed. "
    text += _remedies(saved.job)
    if not saved.is_in(folder):  # this failure ends an embedded run, and so its record
        text += f". With embed=true, also use the folder {saved.folder} again"
    raise ConfigError(text)


def _remedies(job: str, *, needs_id: bool = True) -> str:
    has_backend = in_job() and JOB_NAMING not in os.environ
    other_id = "another job=NAME in RAFTKV_ADOPT and " if in_job() and needs_id else ""
    other_id = "another --rdzv-id and " if has_backend else other_id
    reopen = f" (on a standalone cluster, first run: raftkv job reopen {job})" if has_backend else ""
    return (
        f"To train anew, use {other_id}another folder."
        f" To continue from the latest checkpoint, with its hyperparameters, set {RESUME_FROM}={LATEST}{reopen}"
    )
