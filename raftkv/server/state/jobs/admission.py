"""What a node must match to join a job (settings, program), and the names by which operators mean it."""

from raftkv.errors import InvalidArgumentError
from raftkv.pb.rendezvous import JobSettings, JoinRequest
from raftkv.server.state.jobs.job import Job, JobNode, settings_row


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
