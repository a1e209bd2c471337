"""What the trainings of one worker process share: its place in the job, its client and its log."""

import atexit
import json
import math
import os
import uuid
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from raftkv import __version__
from raftkv._runtime.log_line import log_line
from raftkv.client import BlockingClient, Put, Version
from raftkv.client.jobs import discards
from raftkv.client.jobs.attempts import parent_process, process_identity, slurm_attempt
from raftkv.client.jobs.calls import change
from raftkv.client.jobs.config import PREFIX
from raftkv.client.jobs.worker import ADOPTING_AGENT, JOB, TOKEN, Place, adopted_member, place_from
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import ConfigError, JobNotFoundError, RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.torch._loop.agreement import from_first_worker, world_rank
from raftkv.training import storage
from raftkv.training.fence import Claim, Fence, ManifestFence
from raftkv.training.late_files import Wait
from raftkv.training.manifest import HAS_MANIFEST, Manifest, Progress, World
from raftkv.training.resume import Record
from raftkv.training.round_end.compat import end_of

EXIT_WAIT_S = 30.0
"""For announcements that are outstanding when the process ends. Their checkpoints are found without them."""


def in_job() -> bool:
    """Whether an agent of raftkv has started this process."""
    return JOB in os.environ and TOKEN in os.environ and (adopted_member() is None or _is_adopted_worker(os.getpid()))


@cache
def _is_adopted_worker(pid: int) -> bool:
    """Programs that a worker starts or submits inherit its variables. They must not resume its checkpoints, or wait for its member."""
    agent = os.environ.get(ADOPTING_AGENT)
    with suppress(OSError):
        parent = parent_process(Path("/proc/self"))
        if b"raftkv.preloaded.server_main" in (parent / "cmdline").read_bytes().split(b"\0"):
            parent = parent_process(parent)
        if process_identity(parent) == agent:
            return True
    log(
        f"process {pid} is no worker of the adopted job, or is under --no-python, so it saves and resumes as without RAFTKV_ADOPT"
    )
    return False


def connect() -> BlockingClient:
    """A client of the job's cluster. Its calls wait for the cluster, because an error would end the training."""
    if (member := adopted_member()) is not None:
        return BlockingClient(member.endpoints, tls=member.tls, timeout=math.inf)
    return BlockingClient(timeout=math.inf)


def _read_checkpoints(client: BlockingClient, job: str) -> Record:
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


def _identity_of(client: BlockingClient, job: str) -> str:
    """As in `World`."""
    with suppress(RaftKVError, ValueError, KeyError, TypeError):  # any client can overwrite the key
        if (found := client.get(f"{PREFIX}{job}/identity")) is not None:
            return str(json.loads(found.value)["id"])
    return ""


def absolute(location: str | os.PathLike[str]) -> str:
    """A path that does not depend on the working directory; URLs stay as they are."""
    text = os.fspath(location)
    return text.rstrip("/") if storage.is_url(text) else os.path.abspath(text)  # noqa: PTH100  # also removes ".."


def log(text: str, *, on_any_worker: bool = False) -> None:
    """Writes a line, by default on the first worker only."""
    if on_any_worker or world_rank() == 0:
        log_line(text)


@cache
def log_once(text: str) -> None:
    """For a finding that each save would repeat."""
    log(text)


class ScatteredSave(NamedTuple):
    """A save for which the workers have used different paths."""

    folders: frozenset[str]
    files: list[str]
    """The paths at which the first worker expects the files of the others."""


@dataclass(slots=True)
class Program:
    """What the trainings of one process share."""

    place: Place
    client: BlockingClient
    """It outlives a training, because announcements may follow later."""
    manifest_fence: ManifestFence
    trainings: Counter[str] = field(default_factory=Counter)
    """How many have begun, by folder."""
    save_folders: set[str] = field(default_factory=set)
    """As in `Request`, of all that have begun."""
    steps: int = 0
    """Of those that have ended. The cluster gets the sum, because the steps of a job must increase."""
    moved_entries: dict[frozenset[str], Any] = field(default_factory=dict)
    """The `MovedEntries` from `checkpoint.load` for `checkpoint.save`, by the keys of the state."""
    records: dict[str, Record] = field(default_factory=dict)
    """By job, as of the first training."""
    last: Any = None
    """The `TrainingRun` that has begun last."""
    fences: dict[str, Fence] = field(default_factory=dict)
    """By folder, on the first worker."""
    identity: str = ""
    """As in `World`."""
    storage_wait: Wait = field(default_factory=Wait)
    shared_paths: set[frozenset[str]] = field(default_factory=set)
    """On the first worker: the folders of all workers, once they have proved to be one."""
    scattered: deque[ScatteredSave] = field(default_factory=lambda: deque(maxlen=16))
    """On the first worker: the last saves that may yet prove it."""

    sizes: Sequence[int] = ()
    """The numbers of workers to which this process has limited the job; empty: it has not."""

    @property
    def job(self) -> Any:
        """The `BlockingWorker` of this process."""
        return self.client.job(self.place)

    def report_sizes(self, trained: Sequence[int], whole_batch: Sequence[int]) -> None:
        """As `Worker._report_sizes`."""
        run_on_loop(self.job._inner._report_sizes(trained, whole_batch))  # noqa: SLF001 (no public interface)

    def limit_sizes(self, worker_counts: Sequence[int], reason: str, entries: Sequence[str] = ()) -> None:
        """Keeps the job at these numbers of workers, and logs the reason. `entries`: as for `send_limit`."""
        counts = sorted(worker_counts)
        sizes = f"at most {counts[-1]}" if 1 < len(counts) == counts[-1] else " or ".join(map(str, counts))
        log(f"this training needs {sizes} workers, so further nodes stay spares: {reason}")
        self.send_limit(counts, entries)
        self.sizes = counts

    def send_limit(self, worker_counts: Sequence[int], entries: Sequence[str]) -> None:
        """`entries`: the positions that cause the limit. Agents that wait print them, and RAFTKV_UNVERIFIED lifts such a limit."""
        run_on_loop(self.job._inner._limit_sizes(worker_counts, ",".join(entries)))  # noqa: SLF001 (no public interface)

    def forget(self, step: int, *, wait: float) -> None:
        """Removes a step from the cluster's record."""
        run_on_loop(self.job._inner._forget(step, wait))  # noqa: SLF001 (no public interface)

    def go_back(self, reason: str) -> None:
        """Ends the round. Unlike the exit of a worker, this uses up no restart. If the cluster is away, that exit ends the round."""
        place = self.place
        request = pb.ReportRequest(
            job=place.job, node=place.node, token=place.token, kind=pb.ReportRequest.FAILURE, reason=reason, going_back=True
        )
        with suppress(RaftKVError):
            self.client.call(change("Report"), request, timeout=EXIT_WAIT_S)

    def add_fence(self, folder: str) -> None:
        """Only the first one may wait for the cluster. A world that has lost any folder has lost all."""
        place = self.place
        if not self.fences:
            agent = self.client.rendezvous(place.job).status(place.node).incarnation
            self.fences[folder] = Fence(
                folder,
                place.job,
                place.token,
                round_number=place.round,
                node=place.node,
                agent=agent,
                is_of_this_cluster=self._has_formed,
            )
        elif folder not in self.fences:
            self.fences[folder] = Fence(folder, place.job, place.token, round_number=place.round, node=place.node)

    def _has_formed(self, claim: Claim) -> bool | None:
        """Whether the claim is of a world of this cluster; None: the cluster does not keep that round."""
        if not claim.round:
            return None
        world = self.client.rendezvous(self.place.job).world(claim.round)
        if not world.round:
            return False if claim.round > self.place.round > 0 else None
        return world.token == claim.token and any(each.node == claim.node for each in world.nodes)

    def identify(self) -> None:
        """Sets `identity`. A collective call, which waits for the cluster. It is the first that depends on raftkv's version."""
        self.identity, *version = from_first_worker(lambda: [self._read_identity(), __version__])
        if version != [__version__]:
            raise ConfigError(
                f"rank 0 has raftkv {''.join(version) or '0.9 or earlier'}, and rank {world_rank()} has {__version__}:"
                " install the same version on all nodes"
            )

    def _read_identity(self) -> str:
        """The first world creates the key. A cluster that refuses the write, as for lack of space, must not stop the training."""
        prefix = f"{PREFIX}{self.place.job}/"
        key = f"{prefix}identity"
        with suppress(RaftKVError):
            if self.client.get(key) is None:
                value = json.dumps({"id": uuid.uuid4().hex})
                self.client.txn([Version(key) == 0, Version(f"{prefix}job") > 0], [Put(key, value)])
        return _identity_of(self.client, self.place.job)

    @property
    def world(self) -> World:
        """This one."""
        return World(self.place.round, self.place.token, self.place.node, slurm_attempt().requeues, self.identity)

    def is_of_this_run(self, world: World) -> bool:
        """Whether the job has formed that world, and has been neither closed nor requeued since. Waits for the cluster."""
        if world.requeues != self.world.requeues:
            return False
        if world.identity and self.identity and world.identity != self.identity:
            return False
        rendezvous = self.client.rendezvous(self.place.job)
        formed = rendezvous.world(world.round)
        if formed.token != world.token or all(each.node != world.node for each in formed.nodes):
            return False
        return not any(each.round >= world.round and end_of(each).reopened for each in rendezvous.history().rounds)

    def keep_last_stop(self) -> None:
        """For a training without a `TrainingRun`, which may follow one that the program has stopped."""
        if self.last is not None and self.last.finished:
            self.last.saves.keep_stop()

    def read_record(self, job: str) -> Record:
        """Waits for the cluster."""
        record = _read_checkpoints(self.client, job)
        if (found := self.client.get(discards.key_of(job))) is None:  # after them, because a discard writes it first
            return record
        return replace(record, discarded=discards.parse(found.value), identity=_identity_of(self.client, job))

    def close(self) -> None:
        """Sends what is outstanding, and disconnects."""
        with suppress(RaftKVError), self.client:
            self.job.flush(EXIT_WAIT_S)


_PROGRAM: list[Program] = []
"""At most one: that of the current round."""


def this_program() -> Program:
    """The state of this process. Outside a job, `program_at` has created it."""
    if _PROGRAM and not in_job():
        return _PROGRAM[0]
    return program_at(place_from(), lambda place, fence: Program(place, connect(), fence))


def program_at(place: Place, create: Callable[[Place, ManifestFence], Program]) -> Program:
    """Replaces the state of this process if that is of another place."""
    if not _PROGRAM or _PROGRAM[0].place != place:
        _end_program()
        _PROGRAM.append(create(place, ManifestFence(f"{place.node}/{place.token}")))
        atexit.register(_end_program)  # after the client's own handler, so that it runs before it
    return _PROGRAM[0]


def _end_program() -> None:
    while _PROGRAM:
        _PROGRAM.pop().close()


os.register_at_fork(after_in_child=_PROGRAM.clear)
