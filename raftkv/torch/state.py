"""The path under which checkpoints of 0.2 name the result of `state_of`."""

from raftkv.torch._loop.state import ModelAndOptimizer

__all__ = ["ModelAndOptimizer"]
