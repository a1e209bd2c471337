"""Keeps the processes of a DataLoader alive when a scheduler signals every process of a job."""

import os
import signal
import threading

from raftkv.client.jobs.signals import NOTICE_SIGNALS, parse_signals

NOTICES = frozenset({signal.SIGTERM, signal.SIGUSR1})
"""The signals with which schedulers usually announce the end of a job."""


def ignore_notices(_worker_id: int = 0) -> None:
    """A `worker_init_fn` for a DataLoader that forks, on Linux: its processes end on the signals of a notice only from their parent.

    Plain SIG_IGN would make the parent hang at exit, where it terminates them. Programs that they start inherit the blocked signals.
    """
    notices = NOTICES | parse_signals(os.environ.get(NOTICE_SIGNALS, ""), NOTICE_SIGNALS)
    signal.pthread_sigmask(signal.SIG_BLOCK, notices)
    threading.Thread(target=_exit_on_signal_from, args=(os.getppid(), notices), name="raftkv-signals", daemon=True).start()


def _exit_on_signal_from(parent: int, notices: frozenset[signal.Signals]) -> None:
    while signal.sigwaitinfo(notices).si_pid != parent:
        pass
    os._exit(0)
