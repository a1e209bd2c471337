"""Keeps the processes of a DataLoader alive when a scheduler signals every process of a job."""

import multiprocessing
import os
import signal
import threading

from raftkv.client.jobs.signals import NOTICE_SIGNALS, parse_signals
from raftkv.errors import ConfigError

NOTICES = frozenset({signal.SIGTERM, signal.SIGUSR1})
"""The signals with which schedulers usually announce the end of a job."""


def ignore_notices(_worker_id: int = 0) -> None:
    """A `worker_init_fn` for a DataLoader that forks, on Linux: its processes end on the signals of a notice only from their parent.

    Plain SIG_IGN would make the parent hang at exit, where it terminates them. Programs that they start inherit the blocked signals.
    """
    # A fork server would still die of the signal. In a spawned process, the threads of imported libraries would receive it.
    if (method := multiprocessing.get_start_method(allow_none=True)) in {"forkserver", "spawn"}:
        raise ConfigError(
            f'ignore_notices has no effect with the start method {method}: pass multiprocessing_context="fork" to the'
            " DataLoader, or remove ignore_notices if the dataset cannot be forked"
        )
    notices = NOTICES | parse_signals(os.environ.get(NOTICE_SIGNALS, ""), NOTICE_SIGNALS)
    signal.pthread_sigmask(signal.SIG_BLOCK, notices)
    threading.Thread(target=_exit_on_signal_from, args=(os.getppid(), notices), name="raftkv-signals", daemon=True).start()


def _exit_on_signal_from(parent: int, notices: frozenset[signal.Signals]) -> None:
    while signal.sigwaitinfo(notices).si_pid != parent:
        pass
    os._exit(0)
