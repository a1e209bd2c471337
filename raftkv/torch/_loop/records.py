"""Finds and records the checkpoints of a training, in the cluster and in their manifests."""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from raftkv.client import BlockingClient
from raftkv.errors import ConfigError, JobNotFoundError
from raftkv.torch._loop.agreement import any_worker, from_first_worker
from raftkv.torch._loop.digests import way_out
from raftkv.torch._loop.program import log_once, this_program
from raftkv.training import manifest, storage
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

    def decide() -> tuple[Choice, bool]:
        choice = choose(training, record_of(training.job), this_program().is_of_this_run)
        if choice.abandoned:
            return choice, False
        if not choice.usable and earlier and earlier != training.job:
            theirs = choose_from_other_job(replace(training, job=earlier), record_of(earlier))
            if not theirs.usable and training.number == 0:
                raise ConfigError(
                    f"cannot resume from job {earlier}: it has no checkpoint in {training.folder or 'the cluster'}"
                )
            choice = replace(theirs, refused=choice.refused) if theirs.usable else choice
        if choice.usable or not training.folder:
            return choice, False
        known = [each.location for each in choice.others]
        described = [*known, *(each.location for each in choice.refused)]
        found = (path for each in patterns for path in storage.matches(training.folder, each))
        unknown = [path for path in found if not _is_below(path, described)]
        choice.messages += filter(None, [warning_about(training, choice.others, unknown)])
        return choice, bool(known or unknown)

    choice, shared = from_first_worker(decide, group)
    if choice.usable and not storage.exists((saved := choice.usable[0]).location):
        raise ConfigError(
            f"the checkpoint of step {saved.step} is not at {saved.location}: all nodes need the same file system"
        )
    return choice, shared


def _is_below(path: str, locations: Sequence[str]) -> bool:
    return any(f"{path}/".startswith(f"{location}/") for location in locations)


def record_checkpoint(client: BlockingClient, saved: Manifest, *, writes: bool, together: bool = True) -> Manifest:
    """Writes the manifest of a checkpoint that all workers have saved, and announces it.

    `writes`: whether this worker writes the manifest. `together`: whether all workers make this call, which is then collective.
    """
    saved, recorded = announce_checkpoint(client, saved, writes=writes)
    return confirm_checkpoint(saved, recorded, writes=writes) if together else saved


def announce_checkpoint(client: BlockingClient, saved: Manifest, *, writes: bool) -> tuple[Manifest, bool]:
    """The part of `record_checkpoint` that is not collective. Also returns whether the cluster has this worker's announcement."""
    if writes:
        saved = replace(saved, files=manifest.summarize(saved.location))
        saved.write()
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
