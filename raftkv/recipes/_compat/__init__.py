"""Infers the work and the intent of programs that were written for 0.3, which had no `working()`.

This package never grows, and the contract (`raftkv.recipes.held`) holds without it. It is switched off on a Python that lacks one of
its private names. docs/reference/undeclared-work.md has its rules.
"""

from raftkv.recipes._compat.callers import Callers
from raftkv.recipes._compat.calling_tasks import records_caller
from raftkv.recipes._compat.pollers import Feeder, Pollers
from raftkv.recipes._compat.pool_jobs import TaskAttempts
from raftkv.recipes._compat.private_names import enabled
from raftkv.recipes._compat.releases import block_site, on_check_in_grace, on_close, on_release

__all__ = [
    "Callers",
    "Feeder",
    "Pollers",
    "TaskAttempts",
    "block_site",
    "enabled",
    "on_check_in_grace",
    "on_close",
    "on_release",
    "records_caller",
]
