"""The loggers of the client and the recipes."""

import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar


class ClientLogger(logging.LoggerAdapter[logging.Logger]):
    """The logger `raftkv.client.<subject>`. With `quiet` it prints nothing unless the program has configured logging."""

    defer: ClassVar[Callable[[Callable[[], object]], bool] | None] = None
    """Returns whether another thread makes the call, because this one must not take the locks of `logging`."""

    def __init__(self, subject: str, *, quiet: bool = True) -> None:
        super().__init__(logging.getLogger(f"raftkv.client.{subject}"))
        if quiet:
            self.logger.addHandler(logging.NullHandler())

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        if options.get("exc_info") is True:
            options["exc_info"] = sys.exc_info()
        write = partial(self.logger.log, level, msg, *args, stacklevel=2, **options)
        if ClientLogger.defer is None or not ClientLogger.defer(write):
            write()
