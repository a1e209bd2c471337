"""Spares short commands the garbage collections during their imports and at their exit, a fifth of their CPU time."""

import atexit
import gc
from contextlib import ExitStack

SHORT_COMMANDS = frozenset({"get", "ls", "put", "del", "txn", "locks", "describe", "status", "endpoint", "alarm", "version"})
"""They end after a few requests, and write no file that a finalizer would have to close."""
THRESHOLD = 200_000
"""More objects than the imports create."""
_UNDO = ExitStack()


def postpone_collections() -> None:
    """For the start of the process, when the command is not known yet."""
    _UNDO.callback(gc.set_threshold, *gc.get_threshold())
    _UNDO.callback(atexit.unregister, gc.freeze)
    gc.set_threshold(THRESHOLD)
    atexit.register(gc.freeze)


def restore_unless_short(command: str) -> None:
    """Undoes `postpone_collections`, if that was called."""
    if command not in SHORT_COMMANDS:
        _UNDO.close()
