"""Another name of `raftkv.testing.processes`."""

from raftkv.testing.processes import Process, ProcessEndedError

__all__ = ["Process", "ProcessEndedError"]
