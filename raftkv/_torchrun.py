"""The entry point of the group `torchrun.handlers`, which torchrun needs for `--rdzv-backend raftkv` and for RAFTKV_ADOPT.

torch loads it in every program that imports its rendezvous package, in the middle of that import. So nothing here imports torch, or
the rest of raftkv, before a job asks for this backend.
"""

import os
import sys
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from raftkv._adoption import ADOPT, DECLINED, log_declined, wants_adoption

Creator = Callable[[Any], Any]
"""Makes a handler from torch's RendezvousParameters."""


def get_handler() -> Callable[[Any], Any]:
    """Returns the function that makes a handler from torch's RendezvousParameters."""
    if wants_adoption():
        _wrap_backends()
        return partial(_adopt, _create_handler)
    return _create_handler


def _wrap_backends() -> None:
    """Torch's `register` rejects a name that is taken."""
    try:
        creators = sys.modules["torch.distributed.elastic.rendezvous.api"].rendezvous_handler_registry._registry  # noqa: SLF001
    except KeyError, AttributeError:
        log_declined("this torch lacks rendezvous_handler_registry._registry")
        return
    creators.update({backend: partial(_adopt, create) for backend, create in creators.items()})


def _adopt(create_native: Creator, parameters: Any) -> Any:
    value = os.environ.get(ADOPT, "")
    if not wants_adoption():
        return create_native(parameters)
    decline = partial(_decline, parameters, create_native)
    if parameters.backend not in {"static", "c10d"}:
        return decline(f"its backend is {parameters.backend}, not static or c10d")
    if sys.platform != "linux" or threading.current_thread() is not threading.main_thread():  # threads share the environment
        return decline("adoption needs Linux, and an agent in the main thread")
    try:
        from raftkv.torch._adopt.handler import create_handler  # noqa: PLC0415  # see the module's docstring
    except Exception as error:  # noqa: BLE001  # such as protobuf's, if the training pins an old version
        reason = f"raftkv cannot be imported: {error!r}"
    else:
        return create_handler(parameters, value, decline)
    return decline(reason)


def _decline(parameters: Any, create_native: Creator, reason: str, store: object = None) -> Any:
    """Returns torch's own handler. `store` stays open until its end, because other agents are connected to it."""
    log_declined(reason)
    handler, kept = create_native(parameters), [store]
    value, shutdown = os.environ.pop(ADOPT, ""), weakref.WeakMethod(handler.shutdown)  # a cycle would keep its port open
    os.environ[DECLINED] = value

    def restore_and_shut_down() -> Any:
        os.environ.pop(DECLINED, None)
        if value:
            os.environ[ADOPT] = value
        kept.clear()
        return (method := shutdown()) and method()

    handler.shutdown = restore_and_shut_down
    return handler


def _create_handler(parameters: Any) -> Any:
    from raftkv.torch._launch.handler import create_handler  # noqa: PLC0415  # see the module's docstring

    return create_handler(parameters)
