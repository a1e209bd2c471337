"""Training jobs in the replicated state machine: which nodes are in which round, and with which rank.

An entry passes these modules from top to bottom:

    store                       all jobs, and the commands of the log          validation, rules   checks; the version of the rules
    joins, changes              what a request or a finding of the leader means
    state_machine               the order in which the parts of a job change
    job                         the parts of one job, and its head row         status, retention   what clients see; which jobs go
    the parts                   each has its fields, its invariants and its changes
    part, writer, keys          rows and keys, timers and notifications

    part          has                                       is replaced
    config        settings, program, admitted sizes
    nodes         members, and which are ready or awaited
    rounds        phase, last world (ranks), timeouts
    failures      why the last round ended (history)        when a world forms
    progress      steps, goodput, counts of the limits
    exclusions    failures of nodes, cool-downs             when the job is reopened
    trials        sizes that have trained or failed         when the job closes, or gets another program
    checkpoints   shards (common_shards)
    runs          which launchers belong to the run
    stops         notices, answers, stopped nodes           when a world ends
    handovers     the state of survivors                    its Handover, when a world forms
    barriers      barriers of the world                     when a world ends
    diagnosis     hangs, stacks, tests of links             when a world forms
    waits         readings of collectives (awaited)         when a world forms
"""

from raftkv.server.state.jobs.barriers import ranks_of
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.part import Timer, TimerObserver
from raftkv.server.state.jobs.store import JobObserver, JobStore
from raftkv.server.state.jobs.validation import check_change

__all__ = ["Job", "JobObserver", "JobStore", "Timer", "TimerObserver", "check_change", "ranks_of"]
