"""Reaches into other libraries where they have no hook."""

import gc
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any

from raftkv.training import manifest


def is_older(found: str, oldest: str) -> bool:
    """Compares the first two numbers of versions."""
    return [*map(int, re.findall(r"\d+", found)[:2])] < [*map(int, oldest.split("."))]


def unattached(method: Any) -> Any:
    """A framework's method without the wrapper of an earlier `attach`, which would run each training inside another."""
    return method.__wrapped__ if getattr(method, "raftkv_wraps", None) is getattr(method, "__wrapped__", method) else method


@contextmanager
def replaced(owner: Any, **values: Any) -> Iterator[None]:
    """Replaces attributes of one object for a block, where a framework has no hook."""
    before = {name: vars(owner)[name] for name in values if name in vars(owner)}
    vars(owner).update(values)
    try:
        yield
    finally:
        for name in values:
            vars(owner).pop(name, None)
        vars(owner).update(before)


@contextmanager
def guarded_rmtree(may_delete: Callable[[str], bool] = lambda _: True) -> Iterator[None]:
    """For a framework's rotation: a checkpoint loses its manifest last. `may_delete` gets the real path of each directory."""
    rmtree = shutil.rmtree

    @wraps(rmtree)
    def guarded(path: Any, *args: Any, **options: Any) -> None:
        folder = Path(os.fsdecode(path))
        if options.get("dir_fd") is None and not folder.is_symlink():
            if not may_delete(os.path.realpath(folder)):
                return
            if (folder / manifest.NAME).exists():
                manifest.remove_contents(str(folder))
        rmtree(path, *args, **options)

    with replaced(shutil, rmtree=guarded):
        yield


def instances_of[Instance](kind: type[Instance]) -> list[Instance]:
    """The objects of a class and of its direct subclasses. This scans the heap, so it takes tens of milliseconds."""
    return [each for each in gc.get_referrers(kind, *kind.__subclasses__()) if issubclass(type(each), kind)]
