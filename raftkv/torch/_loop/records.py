"""Finds and records the checkpoints of a training, in the cluster and in their manifests."""

import os
import posixpath
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from raftkv.client import BlockingClient
from raftkv.client.jobs.worker import JOB_NAMING
from raftkv.errors import ConfigError, JobNotFoundError
from raftkv.torch._loop.agreement import any_worker, from_first_worker, world_rank
from raftkv.torch._loop.digests import way_out
from raftkv.torch._loop.program import log, log_once, this_program
from raftkv.training import storage
from raftkv.training.fence import has_claims
from raftkv.training.late_files import has_files, rank_file
from raftkv.training.manifest import HAS_MANIFEST, Manifest, Progress
from raftkv.training.resume import RESUME_FROM, Choice, Record, Training, choose, choose_from_other_job, warning_about

ANNOUNCE_WAIT_S = 1.0


def read_record(client: BlockingClient, job: str) -> Record:
    """Waits for the cluster."""
    rendezvous = client.rendezvous(job)
    try:
        latest = rendezvous.latest(rank=0)
    except JobNotFoundError:
        latest = None
    if latest is None:
        return Record()
    if (shard := latest.shards[0]).data.startswith(HAS_MANIFEST):
        steps = frozenset(each.step for each in rendezvous.checkpoints())
        return Record(steps, shard.location, latest_training=shard.data.removeprefix(HAS_MANIFEST))
    recorded = rendezvous.checkpoints(shards=True)
    plain = [
        Manifest(each.shards[0].location, each.step, job, job_step=each.step, progress=Progress(workers=len(each.shards)))
        for each in recorded
        if not each.shards[0].data.startswith(HAS_MANIFEST)
    ]
    return Record(frozenset(each.step for each in recorded), without_manifest=plain)


def job_to_continue(resume_from: str | None) -> str:
    """The argument, or else the environment variable; empty: none."""
    return resume_from or os.environ.get(RESUME_FROM, "").strip()


def find_checkpoint(
    training: Training,
    record_of: Callable[[str], Record],
    *,
    resume_from: str | None,
    patterns: Sequence[str] = (),
    group: Any = None,
) -> tuple[Choice, bool]:
    """Returns the same choice on all workers, and whether the folder has checkpoints of others.

    Args:
        training: Whose checkpoint.
        record_of: Returns the record of a job.
        resume_from: The job whose checkpoints count while this one has none; None: read the variable.
        patterns: Match the framework's checkpoints in the folder, for a warning about those that have no manifest.
        group: The process group of the workers.
    """
    earlier = job_to_continue(resume_from)
    if os.environ.get(JOB_NAMING) == "generated":
        log_once(
            f"job {training.job} belongs to this launch alone. A later launch resumes its checkpoints only with"
            f" {RESUME_FROM}={training.job}. To resume at each launch, add job=NAME to RAFTKV_ADOPT"
        )

    def decide() -> tuple[Choice, bool, str]:
        choice = _choose_patiently(partial(choose, training, record_of(training.job), this_program().is_of_this_run))
        if choice.abandoned:
            return choice, False, training.folder
        if not choice.usable and earlier and earlier != training.job:
            theirs = _choose_patiently(partial(choose_from_other_job, replace(training, job=earlier), record_of(earlier)))
            if not theirs.usable and training.number == 0:
                raise ConfigError(
                    f"cannot resume from job {earlier}: it has no checkpoint in {training.folder or 'the cluster'}"
                )
            if theirs.usable:
                serial, skipped = max(choice.serial, theirs.serial), choice.skipped + theirs.skipped
                choice = replace(theirs, serial=serial, refused=choice.refused, skipped=skipped, completed=[])
        if choice.usable or not training.folder:
            return choice, False, training.folder
        return choice, _note_others(training, choice, patterns), training.folder

    choice, shared, first_folder = from_first_worker(decide, group)
    if training.folder != first_folder and not storage.exists(first_folder):  # this node has another mount point
        choice.usable = [_moved(each, first_folder, training.folder) for each in choice.usable]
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
    return bool(choice.others or unknown)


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


def record_checkpoint(client: BlockingClient, saved: Manifest, *, writes: bool, together: bool = True) -> Manifest:
    """Writes the manifest of a checkpoint that all workers have saved, and announces it.

    `writes`: whether this worker writes the manifest. `together`: whether all workers make this call, which is then collective.
    """
    saved, recorded = announce_checkpoint(client, saved, writes=writes)
    return confirm_checkpoint(saved, recorded, writes=writes) if together else saved


def announce_checkpoint(client: BlockingClient, saved: Manifest, *, writes: bool) -> tuple[Manifest, bool]:
    """The part of `record_checkpoint` that is not collective. Also returns whether the cluster has this worker's announcement."""
    if writes:
        saved = saved.with_files()
        saved.write()
    if saved.scattered:
        return saved, False
    recorded = client.job().announce(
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
