"""Keeps the processes of a DataLoader alive when a scheduler signals every process of a job."""

import os
import signal
import threading

NOTICES = frozenset({signal.SIGTERM, signal.SIGUSR1})
"""The signals with which schedulers announce the end of a job."""


def ignore_notices(_worker_id: int = 0) -> None:
    """A `worker_init_fn` for a DataLoader that forks, on Linux: its processes end on SIGTERM and SIGUSR1 only from their parent.

    Plain SIG_IGN would make the parent hang at exit, where it terminates them. Programs that they start inherit the blocked signals.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, NOTICES)
    threading.Thread(target=_exit_on_signal_from, args=(os.getppid(),), name="raftkv-signals", daemon=True).start()


def _exit_on_signal_from(parent: int) -> None:
    while signal.sigwaitinfo(NOTICES).si_pid != parent:
        pass
    os._exit(0)
