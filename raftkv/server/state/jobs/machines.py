"""Which machines have failed, over the kept histories of all jobs. Only for reads: it decides nothing."""

from collections.abc import Callable, Iterator
from heapq import nsmallest
from typing import NamedTuple

from raftkv.pb.rendezvous import End, MachineFailures, RoundEnd
from raftkv.server.state.jobs.store import JobStore
from raftkv.server.state.mvcc.sliced_work import SlicedWork
from raftkv.training.job_account import first_cause

MAX_MACHINES = 1000
MAX_CAUSE = 400
JOBS_OF_SLICE = 16
SHELL_SIGNAL_CODES = range(129, 160)
"""A shell exits with 128 plus the signal that has killed its program."""


class _Failure(NamedTuple):
    machine: str
    is_death: bool
    is_signal: bool = False


def failed_machines(store: JobStore, may_read: Callable[[str], bool]) -> SlicedWork[list[MachineFailures]]:
    """Those with deaths or signals in the most jobs come first, because an exception is usually a bug of the program."""
    machines: dict[str, MachineFailures] = {}
    for number, name in enumerate(list(store.jobs), start=1):
        if name in store.jobs and may_read(name):
            _add_job(machines, name, store.history(store.jobs[name]))
        if number % JOBS_OF_SLICE == 0:
            yield
    return nsmallest(MAX_MACHINES, machines.values(), key=_order)


def _order(each: MachineFailures) -> tuple[int, int, int, str]:
    return -each.crashed_jobs, -each.jobs, -each.rounds - each.deaths, each.machine


def _add_job(machines: dict[str, MachineFailures], job: str, rounds: list[RoundEnd]) -> None:
    counted = set()
    crashed = set()
    for ended in rounds:
        for name, is_death, is_signal in _failures(ended.end):
            machine = machines.setdefault(name, MachineFailures(machine=name))
            machine.deaths += is_death
            machine.rounds += not is_death
            machine.jobs += name not in counted
            counted.add(name)
            machine.signals += is_signal
            if is_death or is_signal:
                machine.crashed_jobs += name not in crashed
                crashed.add(name)
            if ended.end.time_ms >= machine.last_ms:
                machine.last_ms, machine.last_job = ended.end.time_ms, job
                machine.last_cause = first_cause(ended)[:MAX_CAUSE]


def _failures(end: End) -> Iterator[_Failure]:
    if end.counted_node:
        was_killed = end.exit_code < 0 or end.exit_code in SHELL_SIGNAL_CODES
        has_only_waited = bool(end.wait) or end.gave_up  # NCCL's watchdog aborts healthy ranks
        yield _Failure(end.counted_machine or end.counted_node, is_death=False, is_signal=was_killed and not has_only_waited)
    for each in (end, *end.others):
        if each.kind in {End.DIED, End.STARTED_ANEW} and not each.after_notice:
            yield _Failure(each.machine or each.node, is_death=True)
