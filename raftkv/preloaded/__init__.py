"""Forks workers from a process that has already imported torch, which saves most of the time that their start takes.

    agent --starts--> server  imports the modules, then forks the workers
      |                 ^
      +----starts---->  proxy, `python -m raftkv.preloaded train.py`, one for each worker

A proxy sends its arguments, environment and output to the server, forwards signals to the worker, and exits with the worker's exit code or
signal. Without a server, it runs the program itself.

record.py, comparison.py and trial.py find the programs that a fork would change. The guide is docs/training/restart-faster.md.
"""

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal

ADDRESS = "RAFTKV_PRELOADED"
"""The environment variable with the path of the server's socket."""


def passed_signals() -> "set[signal.Signals]":
    """The signals that torchrun can send to its workers, with those of a notice. The agent has checked the variable."""
    import signal  # noqa: PLC0415 (this package is imported while the working directory is still in the proxy's path)

    chosen = os.environ.get("RAFTKV_NOTICE_SIGNALS", "").split(",")
    usual = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
    return usual | {each for each in signal.Signals if each.name in chosen}
