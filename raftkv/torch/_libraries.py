"""Checks that a library has the private names that raftkv uses, before a training depends on them."""

import inspect
import os
import re
from collections.abc import Iterable
from operator import attrgetter
from pkgutil import resolve_name
from typing import NamedTuple

import torch

from raftkv._runtime.log_line import log_line
from raftkv.errors import ConfigError

_WARNED: set[str] = set()
"""The names of libraries."""


class Library(NamedTuple):
    """Its installed version, and the tested ones."""

    name: str
    version: str
    oldest: str
    newest_tested: str

    def require(self, paths: Iterable[str], owner: object = None) -> None:
        """Raises ConfigError if a name is missing.

        Args:
            paths: Of attributes, from `owner`, or else as "module:attribute". Of those that "|" separates, one is enough.
            owner: An object of the library.
        """
        missing = [path for path in paths if not any(_exists(each, owner) for each in path.split("|"))]
        if missing:
            raise ConfigError(f"{self.name} {self.version} lacks {', '.join(missing)}, which raftkv uses. {self._advice}")

    def warn_if_untested(self) -> None:
        """Warns once of a newer major version, in which a name may have another meaning."""
        if (
            _major(self.version) > _major(self.newest_tested)
            and self.name not in _WARNED
            and os.environ.get("RANK", "0") == "0"
        ):
            _WARNED.add(self.name)
            log_line(f"WARNING: resuming may be wrong with {self.name} {self.version}, so rehearse it. {self._advice}")

    @property
    def _advice(self) -> str:
        return f"The tested versions are {self.oldest} to {self.newest_tested}: install one of those, or upgrade raftkv"


TORCH = Library("torch", str(torch.__version__), "2.10", "2.16")


def _major(version: str) -> int:
    return int(next(iter(re.findall(r"\d+", version)), 0))


def _exists(path: str, owner: object) -> bool:
    """Evaluates no property at the end of the path."""
    module, _, attributes = path.rpartition(":")
    parents, _, name = attributes.rpartition(".")
    try:
        owner = resolve_name(module) if module else owner
        owner = attrgetter(parents)(owner) if parents else owner
    except ImportError, AttributeError:
        return False
    return inspect.getattr_static(owner, name, _exists) is not _exists or hasattr(owner, name)
