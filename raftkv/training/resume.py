"""Chooses the checkpoint from which a training resumes. One worker does this for all.

A training is identified by its job, its folder, and its name or its number in that folder. Its candidates are, the latest first:

    1. the checkpoints whose manifests name it, except those that a client has discarded, those before its `Origin`,
       unfinished ones, and those of survivors that the cluster has not accepted
    2. otherwise, those beside the record's latest checkpoint, if that is of an unfinished training at the same place in the
       program: the name of a folder may contain the time of the start
    3. for a program's first training, recorded checkpoints without a manifest, which earlier versions and `job.announce` leave

The first candidate without damage is chosen, but one from which the job has gone back comes last.
If the job has gone back from all of them to the training's start, none is chosen.
If there are candidates and all are damaged, the training does not start.

A save that is marked as unfinished may only lack an upload:

    all of its files are there (`Manifest.completed`)           it is a candidate
    it is recorded, or has the framework's last file            it is skipped, and stays while it may be needed
    otherwise                                                   it has failed, and is deleted

Without a usable checkpoint, a marked or scattered save stops the training only if a save is known to have finished.
"""

import os
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, count

from raftkv.errors import ConfigError
from raftkv.training import manifest, storage
from raftkv.training.manifest import OFFERED, START, Manifest, Origin, World

RESUME_FROM = "RAFTKV_RESUME_FROM"
"""The variable that names a job whose checkpoints a launch continues, or LATEST."""
LATEST = "latest"


@dataclass(frozen=True, slots=True)
class Training:
    """Identifies one of the trainings that a job runs in turn."""

    job: str
    folder: str
    name: str
    number: int
    """Its place in the program, from 0."""
    other_folders: Sequence[str] = ()
    """Further folders in which the program saves checkpoints."""
    final_stops: bool = False
    """Whether a stop by the program also holds in later runs."""
    is_shared: bool = True
    """Whether each worker loads the files of all others from the checkpoint's location. False: as on node-local disks."""
    names_checkpoint: bool = False
    """Whether the program names one. It may have moved the earlier saves there."""
    has_consent: bool = False
    """Whether RESUME_FROM is LATEST."""


@dataclass(frozen=True, slots=True)
class Record:
    """The cluster's record of the checkpoints of a job."""

    steps: frozenset[int] = frozenset()
    latest: str = ""
    """The location of the latest checkpoint, if it was saved with a manifest."""
    without_manifest: Sequence[Manifest] = ()
    """The latest first."""
    latest_training: str = "1"
    """The name of the training that has saved `latest`."""
    discarded: Mapping[int, int] = field(default_factory=dict)
    """The cluster's revision at each explicit discard, by step."""
    identity: str = ""
    """As in `World`; known if there is a discard."""

    def has_refused(self, saved: Manifest) -> bool:
        """Whether it is unfinished, or a survivor's that has come too late. An accepted one is the latest until a world resumes."""
        return saved.unfinished or (saved.survivor == OFFERED and not self.is_latest(saved))

    def has(self, saved: Manifest) -> bool:
        """Whether all workers have finished a save of its step. Up to 0.8, the Trainer's mark lacks `job_step`."""
        return self.is_latest(saved) or (not saved.survivor and saved.job_step > 0 and saved.job_step in self.steps)

    def is_latest(self, saved: Manifest) -> bool:
        """Only this identifies a save: a program that skips its finished folds repeats the job's steps."""
        return os.path.realpath(saved.location) == os.path.realpath(self.latest)

    def has_discarded(self, saved: Manifest) -> bool:
        """A later world may have saved the step again."""
        if saved.rejected or saved.job_step in self.steps or saved.job_step not in self.discarded:
            return False
        world = None if saved.launch is None else saved.launch.world
        return world is None or world.identity != self.identity or world.token <= self.discarded[saved.job_step]

    def may_have_discarded(self, saved: Manifest) -> bool:
        """Up to 0.9, a discard left no trace but a gap. A record also lacks the steps from before it was created, and the oldest."""
        if saved.origin is not None or saved.rejected or not saved.announced or self.has_discarded(saved):
            return False
        return saved.job_step not in self.steps and saved.job_step > min(self.steps, default=saved.job_step)


@dataclass(slots=True)
class Choice:
    """The result of `choose`."""

    usable: list[Manifest] = field(default_factory=list)
    """The chosen checkpoint, then the older ones; empty: the training starts from nothing."""
    serial: int = 0
    """The highest of the training, and of those of other jobs that have its folder and name."""
    others: list[Manifest] = field(default_factory=list)
    """The checkpoints of other jobs and trainings in the folder."""
    messages: list[str] = field(default_factory=list)
    refused: list[Manifest] = field(default_factory=list)
    """The training's saves that have failed."""
    skipped: list[Manifest] = field(default_factory=list)
    """Those that are unusable, but whose files may yet arrive."""
    completed: list[Manifest] = field(default_factory=list)
    """Those that are whole, although their stored manifests are still marked as unfinished."""
    awaited: str = ""
    """What is wrong with a checkpoint that would be a better choice; empty: there is none."""
    abandoned: list[Manifest] = field(default_factory=list)
    """Those from which the job has gone back to the training's start, while it has no later one."""
    origin: Origin = field(default_factory=Origin)
    """For the next checkpoints."""
    plain: Manifest | None = None
    """Without `usable`: a checkpoint without a manifest, which the framework loads as if the program had named it."""
    compared: Manifest | None = None
    """The checkpoint whose initial hyperparameters this launch must have."""
    is_restart: bool = False


def choose(training: Training, record: Record, is_of_this_run: Callable[[World], bool] = lambda _: True) -> Choice:
    """Raises ConfigError if the training has checkpoints and none is intact.

    A stop by the program is taken back unless its world `is_of_this_run`, and the cluster has kept its record since.
    """
    folders = [training.folder, *training.other_folders]
    nearby, unreadable = _read_all(folders, record.latest)
    marked = {each.location for each in nearby if each.unfinished and each.job == training.job}
    nearby = [replace(each, announced=record.has(each)).completed() if each.location in marked else each for each in nearby]
    revocable = [] if training.final_stops else [each for each in nearby if each.job == training.job]
    stops = {each.location for each in revocable if _has_fallen(each, record, is_of_this_run)}
    nearby = [replace(each, ended="", ended_step=0, stopped_in=None) if each.location in stops else each for each in nearby]
    own = _own(training, nearby, record)
    choice = Choice(serial=highest_serial(training, nearby, own))
    choice.others = [each for each in without(nearby, own) if each.is_in(training.folder)]
    is_alone = len(own) == len(nearby)
    own = _under_one_path(own, training.folder)
    choice.completed = [each for each in own if each.location in marked and not each.unfinished]
    refused = [each for each in own if record.has_refused(each)]
    choice.skipped = [each for each in refused if _may_be_whole(each, record)]
    choice.refused = without(refused, choice.skipped)
    candidates = _counting(choice, without(own, refused), training, record)
    if candidates and all(each.rejected and each.fallback_step == START for each in candidates):
        choice.abandoned = candidates
        choice.messages.append(f"training from the start again, because the job has gone back from step {candidates[0].step}")
        return choice
    if candidates and candidates[0].location in stops:
        choice.messages.append(
            "the program has stopped this training in an earlier run, so it goes on."
            " To keep such stops, pass final_stops=True to attach"
        )
        candidates = _within_epoch_first(candidates)
    if training.number == 0:
        newer = [] if record.latest else record.without_manifest
        candidates = sorted([*candidates, *newer], key=lambda each: -each.step) if newer else candidates
    lost = [location for location in unreadable if _may_be_own(training, location, record, alone=is_alone)]
    _take_first_intact(choice, candidates, lost, training, record)
    if not choice.usable:
        choice.messages += _finished_elsewhere(training, nearby)
    return choice


def _counting(choice: Choice, finished: list[Manifest], training: Training, record: Record) -> list[Manifest]:
    """The candidates, the best first. Sets the origin of the choice."""
    if (last := last_of(finished)) is not None:
        choice.origin = last.origin or Origin()
    current = [each for each in finished if each.serial > choice.origin.serial]
    discarded = [*filter(record.has_discarded, current)]
    doubtful = [] if training.has_consent else [*filter(record.may_have_discarded, current)]
    candidates = sorted(without(current, discarded + doubtful), key=lambda each: (each.rejected, -each.serial))
    highest = max((each.serial for each in candidates), default=-1)
    if later := [each.location for each in doubtful if each.serial > highest]:
        raise ConfigError(
            f"the record of job {training.job} lacks {', '.join(later)}, which raftkv 0.9 or earlier has saved."
            " If you have discarded that, move it out of its folder."
            f" If you have restored the cluster or the folder from a backup, set {RESUME_FROM}={LATEST}"
        )
    choice.messages += [f"skipping {each.location}, which was discarded" for each in discarded if each.serial > highest]
    return candidates


def own_and_nearby(training: Training, record: Record) -> tuple[list[Manifest], list[Manifest]]:
    """The training's manifests, whether or not their checkpoints are usable, and all in its folders and beside the recorded one."""
    nearby, _ = _read_all([training.folder, *training.other_folders], record.latest)
    return _own(training, nearby, record), nearby


def last_of(checkpoints: Iterable[Manifest]) -> Manifest | None:
    """The one that was saved last, among those of a training. A copy has the serial number of its original."""
    finished = (each for each in checkpoints if not each.unfinished or each.progress.workers)
    return max(finished, key=lambda each: (each.serial, each.succeeded, not each.is_copy), default=None)


def highest_serial(training: Training, nearby: Sequence[Manifest], own: Sequence[Manifest]) -> int:
    """For `Choice.serial`."""
    same = (each for each in nearby if each.training == training.name and each.is_in(training.folder))
    return max((each.serial for each in chain(own, same)), default=0)


def latest_job(training: Training, checkpoints: Sequence[Manifest]) -> str:
    """The job that has saved the latest of them. If that is unknown, this job if it has one; otherwise it raises ConfigError."""
    same = [each for each in checkpoints if each.training == training.name and not each.unfinished]
    if ordered := [each for each in same if each.origin is not None]:
        return max(ordered, key=lambda each: (each.serial, each.job == training.job)).job
    jobs = sorted({each.job for each in same})
    if training.job in jobs or not jobs:
        return training.job
    if len(jobs) > 1:
        raise ConfigError(
            f"raftkv 0.9 or earlier has saved the jobs {' and '.join(jobs)} in {training.folder}, so the latest checkpoint is"
            f" unknown. Set {RESUME_FROM} to one of these names"
        )
    return jobs[0]


def mark_succeeded(job: str, folder: str) -> None:
    """Sets `succeeded` on the last checkpoint of each training that the job has in a folder."""
    of_job = [each for each in manifests_in(folder) if each.job == job and each.is_in(folder) and not each.unfinished]
    for name in {each.training for each in of_job}:
        last = last_of(each for each in of_job if each.training == name)
        if last is not None and not last.succeeded:
            replace(last, succeeded=True).write()


def _under_one_path(checkpoints: list[Manifest], folder: str) -> list[Manifest]:
    """The record may reach the training's folder by another path, and a limit on their number would count each twice."""
    by_real_path: dict[tuple[str, str], Manifest] = {}
    for each in checkpoints:
        parent, name = posixpath.split(each.location)
        key = os.path.realpath(parent), name
        if key not in by_real_path or each.location.startswith(f"{folder}/"):
            by_real_path[key] = each
    return [*by_real_path.values()]


def _may_be_whole(refused: Manifest, record: Record) -> bool:
    if refused.is_marked_copy:
        return False
    if refused.survivor and record.steps:  # the cluster has decided
        return record.has(refused)
    return not refused.unfinished or record.has(refused) or refused.has_last_file()


def _take_first_intact(choice: Choice, candidates: list[Manifest], lost: list[str], training: Training, record: Record) -> None:
    """`lost`: the locations of checkpoints without a readable manifest."""
    marks = [each for each in choice.skipped if each.unfinished]
    problems: dict[str, str] = {}
    for index, candidate in enumerate(candidates):
        if candidate.scattered and any(each.is_programs for each in choice.skipped):  # from here it would overwrite that one
            choice.skipped.append(candidate)
            continue
        damage = candidate.damage(is_shared=training.is_shared)
        if not damage:
            choice.usable = candidates[index:]
            break
        problems[candidate.location] = damage
        choice.skipped.append(candidate)
    chosen = choice.usable[0] if choice.usable else None
    unusable = [each for each in choice.skipped + choice.refused if not each.is_marked_copy]
    must_stop = chosen is None and (bool(lost) or any(_shows_finished_save(each, training, record) for each in unusable))
    for each in marks if chosen else unusable:
        if each.unfinished and (chosen is None or each.serial > chosen.serial):
            problems[each.location] = "it is marked as unfinished"
    may_arrive = [each.location for each in choice.skipped if each.location in problems]
    # The folder may have moved, and at its end the Trainer may keep only its best checkpoint.
    is_current = chosen is not None and (bool(chosen.ended) or chosen.job_step >= max(record.steps, default=0))
    if record.latest in lost and not is_current:
        may_arrive.append(record.latest)
    problems = dict.fromkeys(lost, "its manifest is missing or unreadable") | problems
    described = {location: f"{location}: {problem}" for location, problem in problems.items()}
    if must_stop:
        raise ConfigError(
            f"job {training.job} has no intact checkpoint ({'; '.join([*described.values()][:3])})."
            " All nodes need the same file system."
            " Restore the files, or start from nothing with another job name and another folder."
            f" If a run without raftkv has replaced them, set {RESUME_FROM}={LATEST}"
            + "".join(f". {message}" for message in choice.messages)
        )
    choice.awaited = described[may_arrive[0]] if may_arrive else ""
    if chosen is not None:
        incomplete = {each.location for each in choice.skipped if each.unfinished or each.scattered}
        choice.messages += [
            f"WARNING: skipping the damaged checkpoint {text}{'' if location in incomplete else '. Nothing is deleted'}"
            for location, text in described.items()
        ]
    elif described:
        first = next(iter(described.values()))
        choice.messages.append(f"WARNING: job {training.job} has no complete save to resume from ({first})")


def _shows_finished_save(unusable: Manifest, training: Training, record: Record) -> bool:
    if unusable.follows_save and not training.names_checkpoint:
        return True
    return record.is_latest(unusable) or not (unusable.scattered or record.has_refused(unusable))


def without(checkpoints: Iterable[Manifest], others: Iterable[Manifest]) -> list[Manifest]:
    """Compares their locations."""
    locations = {each.location for each in others}
    return [each for each in checkpoints if each.location not in locations]


def _has_fallen(saved: Manifest, record: Record, is_of_this_run: Callable[[World], bool]) -> bool:
    """A new cluster forms equal worlds if the nodes have fixed names. For a world without an identity, only its empty record shows that."""
    if saved.stopped_in is None:
        return False
    return (saved.announced and not record.steps) or not is_of_this_run(saved.stopped_in)


def _within_epoch_first(candidates: list[Manifest]) -> list[Manifest]:
    """At a stop, Lightning ends the epoch and saves again. A resume from that checkpoint would skip the rest of the epoch."""
    of_stop = [each for each in candidates if each.step == candidates[0].step]
    within = [each for each in of_stop if each.progress.epoch_step and not each.progress.epoch_end_due]
    return [*within, *without(candidates, within)]


def _finished_elsewhere(training: Training, nearby: Sequence[Manifest]) -> list[str]:
    """Only a warning, because a program that skips its finished folds makes the same calls as one with a new folder at each start."""
    for each in nearby:
        has_same_place = (each.job, each.training, each.number) == (training.job, training.name, training.number)
        if has_same_place and each.ended and not each.is_in(training.folder):
            warning = (
                f"WARNING: job {training.job} has finished a training in {each.folder}. This one has the folder"
                f" {training.folder}, so it counts as another and starts from nothing. If it is the same training, stop the job and"
                " let the program use the earlier folder at each start"
            )
            return [warning]
    return []


def choose_from_other_job(training: Training, record: Record) -> Choice:
    """As `choose`. An early stop is a decision of that job's program, so it holds only if that job is within a later training."""
    choice = choose(training, record)
    latest = _read(record.latest) if record.latest else None
    is_in_later_training = latest is not None and latest.number > training.number and not latest.ended
    if choice.usable and choice.usable[0].ended == "early" and not is_in_later_training:
        choice.usable[0] = replace(choice.usable[0], ended="")
    return choice


def warning_about(training: Training, others: Sequence[Manifest], unknown: Sequence[str]) -> str:
    """The warning for a training that starts from nothing beside checkpoints; `unknown`: those without a manifest."""
    start = f"WARNING: job {training.job} starts from nothing, although {training.folder} has"
    if foreign := [each for each in others if each.job != training.job and not each.unfinished]:
        latest = max(foreign, key=lambda each: each.step)
        return (
            f"{start} checkpoints of job {latest.job}, up to step {latest.step}. They are kept."
            f" To continue that training, set {RESUME_FROM}={latest.job} before this job saves a checkpoint"
        )
    if unknown:
        return f"{start} checkpoints without a manifest, such as {unknown[-1]}. They are kept. To continue, name one in the program"
    return ""


def last_serial(folder: str) -> int:
    """The highest serial number in a folder."""
    return max((each.serial for each in manifests_in(folder)), default=0)


def manifests_in(folder: str) -> list[Manifest]:
    """Those that are readable."""
    return _read_all([folder], "")[0]


def free_location(location: str, job: str, training: str, extension: str = "", *, marker: str = "") -> str:
    """The location, with a number if a checkpoint of another job or training is there.

    `marker`: the file that is written last into a checkpoint, which shows one without a manifest.
    """

    def is_free(candidate: str) -> bool:
        if (taken := _read(candidate)) is not None:
            return (taken.job, taken.training) == (job, training)
        return not marker or not storage.exists(f"{candidate}/{marker}")

    return next(filter(is_free, chain([location + extension], (f"{location}-{number}{extension}" for number in count(2)))))


def _read_all(folders: Sequence[str], latest: str) -> tuple[list[Manifest], list[str]]:
    """Returns the manifests in the folders and around the latest checkpoint, and the checkpoints whose manifests are lost."""
    found: dict[str, Manifest | None] = {}
    if latest:
        recorded = found[latest] = _read(latest)
        folders = [*folders, posixpath.dirname(latest) if recorded is None else recorded.folder]
    for folder in dict.fromkeys(folders):
        found |= {location: _read(location) for location in manifest.locations_in(folder)}
    return [each for each in found.values() if each is not None], [location for location, each in found.items() if each is None]


def _read(location: str) -> Manifest | None:
    try:
        return manifest.read(location)
    except ValueError:
        return None


def _own(training: Training, nearby: Sequence[Manifest], record: Record) -> list[Manifest]:
    of_job = [each for each in nearby if each.job == training.job]
    named = [each for each in of_job if each.training == training.name]
    own = [each for each in named if each.is_in(training.folder)]
    if not all(each.unfinished or each.scattered for each in own):
        return own
    latest = next((each for each in of_job if each.location == record.latest), None)
    if latest is None:
        return own
    beside = [each for each in of_job if each.training == latest.training and each.is_in(latest.folder)]
    moved = latest in named and latest.number == training.number and not any(each.ended for each in beside)
    return [*own, *without(beside, own)] if moved else own


def _may_be_own(training: Training, location: str, record: Record, *, alone: bool) -> bool:
    """Whether a checkpoint whose manifest is lost counts as a damaged one of this training.

    `alone`: whether no other training has a manifest nearby.
    """
    inside = location.startswith(f"{training.folder}/")
    if location != record.latest:
        return inside and alone
    return record.latest_training == training.name and (inside or (training.number == 0 and alone))
