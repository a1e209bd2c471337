"""The entry point of the group `torchrun.handlers`, which torchrun needs for `--rdzv-backend raftkv`.

torch loads it in every program that imports its rendezvous package, in the middle of that import. So nothing here imports torch, or
the rest of raftkv, before a job asks for this backend.
"""

from collections.abc import Callable
from typing import Any


def get_handler() -> Callable[[Any], Any]:
    """Returns the function that makes a handler from torch's RendezvousParameters."""
    return _create_handler


def _create_handler(parameters: Any) -> Any:
    from raftkv.torch.handler import create_handler  # noqa: PLC0415  # see the module's docstring

    return create_handler(parameters)
