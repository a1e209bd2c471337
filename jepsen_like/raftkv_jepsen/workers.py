"""Worker processes that end with the command, also if that is killed. Those of ProcessPoolExecutor would wait for work for ever."""

import os
import threading
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context, parent_process


def worker_pool(count: int, start_method: str | None = None) -> ProcessPoolExecutor:
    """Returns a pool of `count` processes."""
    return ProcessPoolExecutor(count, get_context(start_method), initializer=_end_with_parent)


def _end_with_parent() -> None:
    def wait() -> None:
        parent = parent_process()
        assert parent is not None
        parent.join()
        os._exit(1)

    threading.Thread(target=wait, name="parent", daemon=True).start()
