"""Training jobs in the replicated state machine: which nodes are in which round, and with which rank.

store           all jobs, and the commands of the log     state_machine   opens, forms and ends rounds
job             one job and its rows                      ranks           which nodes a world gets, in which order
barriers        barriers of a world                       checkpoints     checkpoints of a job
timers          running timeouts                          status          status messages for clients
keys            names of keys                             writer, reader  rows and keys, written and read
validation      checks of requests                        stops           notices of preemption and planned stops
admission       what a joining node must match            retention       which jobs are forgotten first
history         why rounds ended                          rules           versions of the rules, for upgrades
failures        limits and reasons of failed rounds       joins           what a request to join means
exclusions      nodes that may not join                   round_timers    the timeouts of an open round
changes         what each other request means             timeouts        what an expired timer or a hang means
runs            which launchers belong to a job's run
"""

from raftkv.server.state.jobs.barriers import barrier_states, ranks_of
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.store import JobObserver, JobStore
from raftkv.server.state.jobs.timers import Timer, TimerObserver
from raftkv.server.state.jobs.validation import check_change

__all__ = [
    "Job",
    "JobObserver",
    "JobStore",
    "Timer",
    "TimerObserver",
    "barrier_states",
    "check_change",
    "ranks_of",
]
