"""What the leader's findings mean for a job: an expired timer, a closed connection, a hang."""

from raftkv.pb.rendezvous import (
    BarrierResponse,
    JobHang,
    JobTimer,
    Outcome,
)
from raftkv.server.state.jobs import handovers, stops
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.state_machine import JobStateMachine
from raftkv.server.state.jobs.timers import Timer


def drop_disconnected(machine: JobStateMachine, job: Job, timer: Timer) -> None:
    """Drops a node before its lease ends, unless its world has ended meanwhile."""
    if job.token == timer.number and handovers.is_suspect(job, timer.subject):
        machine.drop(job, timer.subject, "died", failed=True)


def record_hang(machine: JobStateMachine, job: Job, found: JobHang) -> None:
    """Applies a hang or its end, unless that world has ended meanwhile."""
    if job.token and job.token == found.token:
        if found.hang.workers and job.settings.restart_hung:
            machine.handovers.blame(job, found.suspects)
        machine.hang(job, found.hang, found.stacks)


def expire(machine: JobStateMachine, job: Job, timer: Timer) -> None:
    """Applies a timer that is running."""
    if timer.kind == JobTimer.LAST_CALL:
        machine.form(job)
    elif timer.kind == JobTimer.COOL_DOWN:
        machine.exclusions.expire(job, timer.subject)
    elif timer.kind == JobTimer.SWEEP:
        machine.checkpoints.sweep(job, timer.subject)
    elif timer.kind == JobTimer.GROW:
        machine.stops.allow_growth(job)
        machine.write(job)
    elif timer.kind == JobTimer.RETRY_SIZE:
        machine.trials.retry(job, int(timer.subject))
        machine.write(job)
    elif timer.kind == JobTimer.STOP:
        late = f"not all nodes had stopped within {stops.timeout_ms(job) / 1000:g} s"
        machine.open_round(job, f"{stops.reason(job)}; {late}", None)
    elif timer.kind == JobTimer.HANDOVER:
        machine.handovers.expire(job)
        machine.consider(job)
    elif timer.kind == JobTimer.BARRIER:
        seconds = job.barriers[timer.subject].timeout_ms / 1000
        machine.barriers.fail(job, timer.subject, BarrierResponse.TIMED_OUT, f"not all were there within {seconds:g} s")
    else:
        seconds = job.settings.gather_timeout_ms / 1000
        there, needed = len(job.ready), job.min_nodes
        machine.close(job, Outcome.FAILED, f"{there} of at least {needed} nodes were there within {seconds:g} s")
