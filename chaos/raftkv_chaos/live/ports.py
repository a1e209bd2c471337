"""Another name of `raftkv.testing.ports`."""

from raftkv.testing.ports import Ports

__all__ = ["Ports"]
