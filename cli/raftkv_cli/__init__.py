"""The command line: root.py lists the commands."""

from importlib import import_module
from importlib.util import find_spec

__version__ = "0.10.0"
"""Equals `raftkv.__version__` in a whole installation."""


def _check_installation() -> None:
    """Both distributions own the package `raftkv`, so installing or uninstalling raftkv-client replaces or deletes it."""
    found = getattr(import_module("raftkv"), "__version__", None) if find_spec("raftkv") else None
    if found != __version__:
        cause = f"raftkv-client {found} has overwritten" if found else "uninstalling raftkv-client has deleted"
        raise SystemExit(
            f"raftkv: {cause} files of raftkv {__version__}."
            " Run `pip uninstall raftkv raftkv-client`, then install raftkv alone, which includes the client"
        )


_check_installation()
