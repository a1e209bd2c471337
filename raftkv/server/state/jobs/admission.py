"""What a node must match to join a job (settings, program, run), and the names by which operators mean it."""

from collections.abc import Iterable, Sequence

from raftkv.errors import InvalidArgumentError
from raftkv.pb.rendezvous import FAILED, SUCCEEDED, JobSettings, JoinRequest
from raftkv.server.state.jobs.job import Job, JobNode, settings_row
from raftkv.server.state.jobs.runs import Launcher


def settings_of(request: JoinRequest) -> JobSettings:
    """All settings of a node that this version knows: others would not survive a restart."""
    settings = JobSettings()
    settings.CopyFrom(request.settings)
    settings.MergeFrom(request.more_settings)
    settings.DiscardUnknownFields()
    return settings


def sizes_of(settings: JobSettings) -> range:
    """The sizes of worlds that these settings admit."""
    return range(settings.min_nodes, settings.max_nodes + 1, settings.node_multiple or 1)


def is_vacant(job: Job, request: JoinRequest) -> bool:
    """Whether no other node runs the job, so that it takes the settings and the program of this one."""
    return (job.paused and not request.keep_paused) or len(job.members) == (request.node in job.members)


def check_settings(job: Job, node: str, settings: JobSettings) -> None:
    """Raises InvalidArgumentError, with the names and both values, if the job has other settings."""
    if settings == job.settings:
        return
    kept, given = job.row()["settings"], settings_row(settings)
    if job.has_all_settings:
        kept.setdefault("node_multiple", 0)
        given.setdefault("node_multiple", 0)
        given.setdefault("hang_factor_thousandths", 0)
        given.setdefault("common_shards", False)
    differing = [f"{name} is {value}, not {given[name]}" for name, value in kept.items() if value != given[name]]
    if differing:
        raise InvalidArgumentError(
            f"raftkv: job {job.name} was begun with other settings than {node} has: {'; '.join(differing)}"
        )


def check_program(job: Job, request: JoinRequest) -> str:
    """Returns a warning if the job runs another program. Raises it as InvalidArgumentError if the job has `same_program`."""
    if not job.program or request.program in {"", job.program}:
        return ""
    text = f"job {job.name} runs {job.program}, but {request.node} runs {request.program}: different jobs need different names"
    if job.settings.same_program:
        raise InvalidArgumentError(f"raftkv: {text}")
    return text


def launcher_of(request: JoinRequest) -> Launcher:
    """As `JobNode.launcher`, for a node that has not entered yet."""
    name = request.machine if request.temporary_name and request.machine else request.node
    return Launcher(name, request.command, request.local_world_size)


def _is_of_other_run(job: Job, request: JoinRequest) -> bool:
    if not request.command:
        return False
    if job.run is None:  # earlier versions record one program, and a warning if there are several
        return job.program not in {"", request.program} and not job.warning
    return not job.run.includes(launcher_of(request))


def replaces_job(job: Job, request: JoinRequest) -> bool:
    """Whether this is the first join of another run, and the job has ended without anything to continue."""
    has_ended = job.outcome == SUCCEEDED or (job.outcome == FAILED and not request.reopen)
    has_joined = request.keep_paused or request.after_token
    return has_ended and not has_joined and not job.checkpoints and _is_of_other_run(job, request)


def is_later_attempt(job: Job, request: JoinRequest) -> bool:
    """Whether the scheduler has started the command of a job again after its end. In doubt, the node is a late one of the last attempt."""
    if job.outcome not in {SUCCEEDED, FAILED} or not request.HasField("attempt"):
        return False
    last = job.attempts.get(launcher_of(request).scheduler_job)
    if last is None or request.keep_paused or request.after_token or _is_of_other_run(job, request):
        return False
    requeues, step = last
    attempt = request.attempt
    if len(job.attempts) > 1 and attempt.nodes < job.settings.max_nodes:
        return False  # several jobs of the scheduler may have trained together, and the others have finished without this one
    if attempt.requeues > requeues:
        return True
    spans_world = attempt.nodes >= max(len(job.last.ranks), job.settings.min_nodes)
    return attempt.requeues == requeues and attempt.step > step and attempt.began_after_end and spans_world


def check_success(job: Job, request: JoinRequest) -> None:
    """Raises InvalidArgumentError if a node would take the success of another run for its own."""
    if job.outcome == SUCCEEDED and _is_of_other_run(job, request):
        raise InvalidArgumentError(
            f"raftkv: job {job.name} has succeeded with another command or in another job of the scheduler, so this command has "
            f"not run. Give this run an id of its own. To go on from that job's checkpoints, run `raftkv job reopen --succeeded "
            f"{job.name}`; to forget the job, `raftkv job remove {job.name}`"
        )


def has_foreign_checkpoints(job: Job, launcher: Launcher) -> bool:
    """Whether the job has checkpoints, and the launcher's script has had no part in them."""
    if job.run is None or not job.checkpoints or not launcher.command:
        return False
    return launcher.program not in job.run.programs


def check_takeover(job: Job, request: JoinRequest) -> None:
    """Raises InvalidArgumentError if a node would resume the checkpoints of another script without `reopen`."""
    if has_foreign_checkpoints(job, launcher_of(request)) and not request.reopen:
        raise InvalidArgumentError(
            f"raftkv: job {job.name} has the checkpoints of {job.program}, but this node runs {request.program}. "
            "Give this run an id of its own, or set reopen=true to go on from those checkpoints"
        )


def warning_about_runs(job: Job, launchers: Sequence[Launcher]) -> str:
    """For the launchers of a new world: a warning if they may belong to several runs, or to another one than the checkpoints."""
    if len({each.scheduler_job for each in launchers}) > 1:
        return (
            f"job {job.name} has nodes of several jobs of the scheduler. If they are different runs, give each an id of its own. "
            "If they are one run, give them the same scheduler_job"
        )
    if job.checkpoints and job.run is not None and not any(map(job.run.has_command, launchers)):
        return f"job {job.name} goes on from its checkpoints with another command. A new training needs an id of its own"
    return ""


def names_of(node: JobNode | JoinRequest) -> set[str]:
    """The name of a node, its address, and the name of its machine with and without the domain."""
    host = node.machine.partition(".")[0]
    return {node.node, node.address, node.machine, "" if host.isdigit() else host} - {""}


def nodes_named(job: Job, name: str) -> list[str]:
    """The member of this name, or else those on the machine of this name."""
    if name in job.members:
        return [name]
    return [] if job.legacy else sorted(node for node, member in job.members.items() if name in names_of(member))


def is_excluded(job: Job, request: JoinRequest) -> bool:
    """Whether a node may not join. The exclusion of its machine spares a node that takes part: it is not the one that failed."""
    if job.legacy or not job.excluded or request.node in job.members:
        return request.node in job.excluded
    return any(name in job.excluded for name in names_of(request))


def is_cooling_down(job: Job, names: Iterable[str]) -> bool:
    """For the names of an excluded node: whether it may return after the job's cool-down."""
    lengths = {job.excluded[name].cool_down_ms for name in names if name in job.excluded}
    return job.rules >= 5 and job.settings.cool_down_ms > 0 and lengths == {job.settings.cool_down_ms}
