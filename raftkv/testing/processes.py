"""The earlier place of `raftkv.embed.process`."""

from raftkv.embed.process import STACKS_S, TERMINATE_TIMEOUT_S, Process
from raftkv.errors import ProcessEndedError

__all__ = ["STACKS_S", "TERMINATE_TIMEOUT_S", "Process", "ProcessEndedError"]
