"""Planned stops: a notice of preemption, the workers' answers, and the nodes that have stopped.

    notice     for single nodes (`preempted`), for the whole job (`pausing`), or to let waiting nodes in
    answers    each worker sends the last step that it has begun. It is `interrupted` unless its loop ends by itself
    agreed     all have answered, and stop after the highest step. If one is interrupted, the job is `stopping`
    stopped    a node that now reports success, leaves or joins again has stopped. The world stays, because others are saving
    complete   all nodes have stopped; or one is gone and the last checkpoint is complete; or stop_timeout_ms has passed

raftkv.server.state.jobs.state_machine then ends the world, and writes the head of the job after each of these.
"""

from raftkv.pb.rendezvous import AcknowledgePreemptionRequest, JobTimer
from raftkv.server.state.jobs.job import Job, Json, encode
from raftkv.server.state.jobs.keys import acknowledged_key, preempted_key, stopped_key
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter

STOP_TIMEOUT_MS = 600_000
"""If the settings have none."""


class Stops:
    """Changes the planned stops of jobs."""

    def __init__(self, writer: JobWriter, timers: Timers) -> None:
        self._writer = writer
        self._timers = timers

    def notify(self, job: Job, node: str) -> None:
        """Records that a node of the world is about to leave."""
        if node not in job.preempted:
            job.preempted[node] = None
            self._writer.put(preempted_key(job.name, node), "{}")

    def answer(self, job: Job, request: AcknowledgePreemptionRequest) -> bool:
        """Records the answer of some workers. Returns whether their node has answered with it."""
        node, workers = request.node, {request.worker, *request.others}
        if request.leaving and not job.stopped and not workers.isdisjoint(job.interrupted.get(node, ())):
            job.interrupted[node] -= workers  # their loops have ended before the step that they had counted as begun
            if not job.interrupted[node]:
                del job.interrupted[node]
            self._write_answers(job, node)
        if node in job.acknowledged:
            return False
        answers = job.answering.setdefault(node, {})
        if (new := workers.difference(answers)) and not request.leaving and not job.legacy:
            job.interrupted.setdefault(node, set()).update(new)
        answers.update(dict.fromkeys(sorted(new), request.step))
        if len(answers) >= request.workers:
            job.acknowledged[node] = max(job.answering.pop(node).values())
            job.acknowledged_steps[job.acknowledged[node]] += 1
        self._write_answers(job, node)
        return node in job.acknowledged

    def take_back(self, job: Job, request: AcknowledgePreemptionRequest) -> None:
        """Drops what some workers answered at the end of an earlier loop, unless other workers are stopping by it."""
        node = request.node
        workers = {request.worker, *request.others}.difference(job.interrupted.get(node, ()))
        if job.stopping or not workers:
            return
        if (step := _pop_acknowledged(job, node)) is not None:
            job.answering[node] = dict.fromkeys(range(request.workers), step)
        if node in job.answering:
            for worker in workers:
                job.answering[node].pop(worker, None)
            self._write_answers(job, node)

    def _write_answers(self, job: Job, node: str) -> None:
        row: Json = {"step": job.acknowledged.get(node)}
        if node in job.answering:
            row["answers"] = {str(worker): step for worker, step in sorted(job.answering[node].items())}
        if node in job.interrupted:
            row["interrupted"] = sorted(job.interrupted[node])
        self._writer.put(acknowledged_key(job.name, node), encode(row))

    def withdraw(self, job: Job, node: str) -> None:
        """Drops the answers of a node."""
        job.interrupted.pop(node, None)
        if _pop_acknowledged(job, node) is not None or job.answering.pop(node, None) is not None:
            self._writer.delete(acknowledged_key(job.name, node))

    def stop(self, job: Job, node: str, *, gone: bool) -> None:
        """Records that a node has stopped. One that has reported success never counts as gone, so that the others can report, too."""
        gone = job.stopped.setdefault(node, gone)
        job.any_gone |= gone
        self._writer.put(stopped_key(job.name, node), encode({"gone": gone}))
        self.arm(job)

    def end_world(self, job: Job) -> None:
        """Drops what ends with a world. After a planned stop the notices of nodes stay, so that these know that they leave."""
        job.planned_stop = job.stopping
        if not job.planned_stop:
            self.drop_notices(job)
        for node in sorted([*job.acknowledged, *job.answering]):
            self.withdraw(job, node)
        for node in sorted(job.stopped):
            self._writer.delete(stopped_key(job.name, node))
        job.preemption, job.stopped, job.pausing, job.stoppable = None, {}, False, False
        job.any_gone = False
        self.disarm(job)
        self.allow_growth(job)

    def begin_world(self, job: Job) -> None:
        """Drops the notices of the last world, and starts grow_interval_ms."""
        self.drop_notices(job)
        if job.has_all_settings and job.settings.grow_interval_ms:
            job.grow_timer = self._writer.revision
            self._timers.arm(_grow_timer(job), job.settings.grow_interval_ms)

    def drop_notices(self, job: Job) -> None:
        """Forgets which nodes are about to leave."""
        for node in sorted(job.preempted):
            self._writer.delete(preempted_key(job.name, node))
        job.preempted = {}

    def allow_growth(self, job: Job) -> None:
        """Ends grow_interval_ms."""
        self._timers.disarm(_grow_timer(job))
        job.grow_timer = 0

    def arm(self, job: Job) -> None:
        """Starts stop_timeout_ms, unless it is running."""
        if not job.stop_timer:
            job.stop_timer = self._writer.revision
            self._timers.arm(_stop_timer(job), timeout_ms(job))

    def disarm(self, job: Job) -> None:
        """Cancels stop_timeout_ms."""
        self._timers.disarm(_stop_timer(job))
        job.stop_timer = 0

    def resume(self, job: Job) -> None:
        """Starts the timers of a job that was read from the storage."""
        if job.stop_timer:
            self._timers.arm(_stop_timer(job), timeout_ms(job))
        if job.grow_timer:
            self._timers.arm(_grow_timer(job), job.settings.grow_interval_ms)


def _pop_acknowledged(job: Job, node: str) -> int | None:
    if (step := job.acknowledged.pop(node, None)) is not None:
        job.acknowledged_steps[step] -= 1
        if not job.acknowledged_steps[step]:
            del job.acknowledged_steps[step]
    return step


def is_complete(job: Job) -> bool:
    """Whether a world in which a node has stopped can end without losing a step."""
    if len(job.stopped) + len(job.succeeded) == job.world_size:
        return True
    return not job.being_written and job.any_gone and _is_saved(job)


def _is_saved(job: Job) -> bool:
    """Whether the world has a complete checkpoint of the agreed step."""
    saved = [each.step for each in job.checkpoints.values() if each.token == job.token]
    return bool(saved) and max(saved) >= job.stop_step


def pauses(job: Job) -> bool:
    """Whether the job pauses if its world ends now: after a notice for the job, or for all nodes that it has."""
    if job.pausing:
        return bool(job.interrupted)
    return job.stopping and not job.ready and all(node in job.preempted for node in job.members)


def reason(job: Job) -> str:
    """The reason of a round that a planned stop ends.

    The agreed step had only begun when the workers answered. It is named if a checkpoint or a node's report shows that it has run.
    """
    assert job.preemption is not None, "a stop follows a notice"
    node, why = job.preemption
    text = "paused" if pauses(job) else "stopped"
    saved = job.rules < 2 or (job.agreed and _is_saved(job))
    if job.agreed and (saved or not all(job.stopped.values())):
        text += f" after step {job.stop_step}"
    if node:
        text += f", notice for {node}" + (" and others" if len(job.preempted) > 1 else "")
    if why:
        text += f": {why}"
    if not saved:
        text += "; the stop has no checkpoint"
        if job.checkpoints:
            text += f", and the latest one is of step {job.checkpoint_steps()[-1]}"
    return text


def timeout_ms(job: Job) -> int:
    """How long a stop may take."""
    return job.settings.stop_timeout_ms or STOP_TIMEOUT_MS


def _stop_timer(job: Job) -> Timer:
    return Timer(job.name, JobTimer.STOP, "", job.stop_timer)


def _grow_timer(job: Job) -> Timer:
    return Timer(job.name, JobTimer.GROW, "", job.grow_timer)
