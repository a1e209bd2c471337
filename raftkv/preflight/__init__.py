"""Checks of a machine before it joins a training job.

check                          the interface of all checks, and `run_checks`, which runs them concurrently
gpu, disk, network, command    the checks
spec                           parses specifications such as `disk:/ckpt?free_gib=10`
"""

from raftkv.preflight.check import Check, CheckResult, Finding, failures, run_checks
from raftkv.preflight.command import CommandCheck
from raftkv.preflight.disk import DiskCheck
from raftkv.preflight.gpu import GpuCheck
from raftkv.preflight.network import NetworkCheck
from raftkv.preflight.spec import parse_checks

__all__ = [
    "Check",
    "CheckResult",
    "CommandCheck",
    "DiskCheck",
    "Finding",
    "GpuCheck",
    "NetworkCheck",
    "failures",
    "parse_checks",
    "run_checks",
]
