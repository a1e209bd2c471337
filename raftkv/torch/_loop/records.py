"""Finds and records the checkpoints of a training, in the cluster and in their manifests."""

import os
import posixpath
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from raftkv.client.jobs.worker import JOB_NAMING
from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import any_worker, from_first_worker, world_rank
from raftkv.torch._loop.digests import way_out
from raftkv.torch._loop.outside import LOCAL
from raftkv.torch._loop.program import log, log_once, this_program
from raftkv.training import storage
from raftkv.training.fence import has_claims
from raftkv.training.late_files import has_files, rank_file
from raftkv.training.manifest import HAS_MANIFEST, Manifest
from raftkv.training.resume import (
    LATEST,
    RESUME_FROM,
    Choice,
    Record,
    Training,
    choose,
    choose_from_other_job,
    latest_job,
    warning_about,
)

ANNOUNCE_WAIT_S = 1.0


def job_to_continue(resume_from: str | None) -> str:
    """The argument, or else the environment variable; empty: none."""
    return resume_from or os.environ.get(RESUME_FROM, "").strip()


def choose_checkpoint(training: Training, record_of: Callable[[str], Record], earlier: str = "") -> Choice:
    """For the first worker. `earlier`: the job whose checkpoints count while this one has none."""
    choice = _choose_patiently(partial(choose, training, record_of(training.job), this_program().is_of_this_run))
    if choice.usable or choice.abandoned or earlier in {"", training.job}:
        return choice
    choice = _continuing(choice, replace(training, job=earlier), record_of(earlier))
    if not choice.usable and training.number == 0:
        raise ConfigError(f"cannot resume from job {earlier}: it has no checkpoint in {training.folder}")
    return choice


def choose_latest(training: Training, record_of: Callable[[str], Record], checkpoints: Sequence[Manifest]) -> Choice:
    """As `choose_checkpoint`, for the job that has saved the latest of these checkpoints."""
    if (job := latest_job(training, checkpoints)) == training.job:
        return choose_checkpoint(training, record_of)
    own = Choice()
    with suppress(ConfigError):  # that job may have rotated them
        own = choose(training, record_of(training.job))
    return _continuing(own, replace(training, job=job), record_of(job))


def _continuing(own: Choice, earlier: Training, record: Record) -> Choice:
    theirs = _choose_patiently(partial(choose_from_other_job, earlier, record))
    if not theirs.usable:
        return own
    serial, skipped = max(own.serial, theirs.serial), own.skipped + theirs.skipped
    origin = replace(theirs.origin, serial=serial)
    return replace(theirs, serial=serial, origin=origin, refused=own.refused, skipped=skipped, completed=[])


def find_checkpoint(
    training: Training, choose_first: Callable[[], Choice], *, patterns: Sequence[str] = (), group: Any = None
) -> tuple[Choice, bool]:
    """Returns the same choice on all workers, and whether the training starts from nothing beside the checkpoints of others.

    Args:
        training: Whose checkpoint.
        choose_first: Runs on the first worker.
        patterns: Match the framework's checkpoints in the folder, for a warning about those that have no manifest.
        group: The process group of the workers.
    """
    if os.environ.get(JOB_NAMING) == "generated" and training.job != LOCAL and not training.has_consent:
        log_once(
            f"job {training.job} belongs to this launch alone. A later launch resumes its checkpoints only with"
            f" {RESUME_FROM}={LATEST}, or if both have the same job=NAME in RAFTKV_ADOPT"
        )

    def decide() -> tuple[Choice, bool, str]:
        choice = choose_first()
        if choice.usable or choice.plain or choice.abandoned:
            return choice, False, training.folder
        return choice, _note_others(training, choice, patterns), training.folder

    choice, shared, first_folder = from_first_worker(decide, group)
    if training.folder != first_folder and not storage.exists(first_folder):  # this node has another mount point
        choice.usable = [_moved(each, first_folder, training.folder) for each in choice.usable]
        choice.plain = choice.plain and _moved(choice.plain, first_folder, training.folder)
    await_files(choice, training, may_vote=group is None)
    if choice.usable and not storage.exists((saved := choice.usable[0]).location):
        raise ConfigError(
            f"the checkpoint of step {saved.step} is not at {saved.location}: all nodes need the same file system"
        )
    return choice, shared


def _choose_patiently(choose_now: Callable[[], Choice]) -> Choice:
    """Another node may still upload what the best checkpoint lacks."""
    awaited = "an intact checkpoint"

    def on_wait(seconds: float) -> None:
        log(f"waiting up to {seconds:g} s for {awaited}")

    for _ in this_program().storage_wait.attempts(on_wait):
        with suppress(ConfigError):
            choice = choose_now()
            if not choice.awaited:
                return choice
            awaited = choice.awaited
    return choose_now()


def _note_others(training: Training, choice: Choice, patterns: Sequence[str]) -> bool:
    """Adds the warning for a start from nothing, and returns whether the folder has checkpoints of others."""
    if choice.origin.serial == choice.serial > 0 and not choice.others:  # it leaves its own behind
        return False
    own = [each for each in choice.skipped if not each.is_programs]
    described = {each.location for each in choice.others + choice.refused + own}
    found = (path for each in patterns for path in storage.matches(training.folder, each))
    unknown = [path for path in found if described.isdisjoint({path, posixpath.dirname(path)})]
    choice.messages += filter(None, [warning_about(training, choice.others, unknown)])
    is_first_here = this_program().trainings[training.folder] <= 1
    if is_first_here and not (choice.messages or choice.others) and has_claims(training.folder, training.job):
        choice.messages.append(
            f"WARNING: job {training.job} starts from nothing: it has used {training.folder} before, but has no checkpoint there"
        )
    return bool(unknown) or any(each.job == training.job or not each.unfinished for each in choice.others)


def _moved(saved: Manifest, old: str, new: str) -> Manifest:
    if not saved.location.startswith(f"{old}/"):
        return saved
    return replace(saved, location=new + saved.location.removeprefix(old), folder=new)


def await_files(choice: Choice, training: Training, *, may_vote: bool = True) -> None:
    """Waits until this worker sees the chosen checkpoint, and falls back to one that all see. With `may_vote`, a collective call.

    If there is none, the choice stands, because a worker may need only its own files.
    """

    def is_visible(saved: Manifest) -> bool:
        return has_files(saved.location, saved.needed_files() if training.is_shared else [])

    if not choice.usable:
        return
    chosen = choice.usable[0]

    def on_wait(seconds: float) -> None:
        log(f"rank {world_rank()} is waiting up to {seconds:g} s for the files of {chosen.location}", on_any_worker=True)

    generators = chosen.files.keys() & {
        rank_file(world_rank()),
        f"rng_state_{world_rank()}.pth",
    }  # worth a wait, but no fallback
    awaited = [*chosen.needed_files(), *generators] if training.is_shared else []
    attempts = this_program().storage_wait.attempts(on_wait)
    has_arrived = any(has_files(chosen.location, awaited) for _ in attempts) or is_visible(chosen)
    if not may_vote or not any_worker(not has_arrived)[0]:
        return
    for index, older in enumerate(choice.usable[1:], 1):
        is_usable = not older.damage(is_shared=training.is_shared) if world_rank() == 0 else is_visible(older)
        if not any_worker(not is_usable)[0]:
            choice.messages.append(
                f"WARNING: skipping {chosen.location}: a worker cannot see all of its files. Nothing is deleted"
            )
            choice.skipped += choice.usable[:index]
            choice.usable = choice.usable[index:]
            return


def record_checkpoint(saved: Manifest, *, writes: bool, together: bool = True) -> Manifest:
    """Writes the manifest of a checkpoint that all workers have saved, and announces it.

    `writes`: whether this worker writes the manifest. `together`: whether all workers make this call, which is then collective.
    """
    saved, recorded = announce_checkpoint(saved, writes=writes)
    return confirm_checkpoint(saved, recorded, writes=writes) if together else saved


def announce_checkpoint(saved: Manifest, *, writes: bool) -> tuple[Manifest, bool]:
    """The part of `record_checkpoint` that is not collective. Also returns whether the cluster has this worker's announcement."""
    if writes:
        saved = saved.with_files()
        saved.write()
    if saved.scattered:
        return saved, False
    recorded = this_program().job.announce(
        saved.job_step, saved.location, HAS_MANIFEST + saved.training, by_worker=True, wait=ANNOUNCE_WAIT_S
    )
    if saved.diverged:
        log_once(
            "WARNING: the replicas have diverged: the workers have different values of parameters that DDP replicates. The checkpoint"
            " is saved, and earlier ones are kept. Check that all workers use the same learning rate and make the same optimizer"
            f" steps. If this is intended, as with local SGD or stochastic rounding, {way_out(['replicas'])}"
        )
    return saved, recorded


def confirm_checkpoint(saved: Manifest, recorded: bool, *, writes: bool) -> Manifest:  # noqa: FBT001  # a result of the above
    """Notes in the manifest that the cluster has all announcements, if it has. A collective call."""
    saved = replace(saved, announced=not any_worker(not recorded)[0])
    if writes and saved.announced:
        saved.write()
    return saved
