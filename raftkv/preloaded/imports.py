"""Imports modules for processes that will be forked, and makes each of those like a process that has imported them itself.

    what the imports have left                        in a worker
    a random generator without a seed                 gets new entropy
    a seed of Python's, NumPy's or torch's generator  cannot be forked: the seed may have been meant for one process
    a change of the environment                       is applied to the worker's environment
    the value of a variable                           cannot be forked if the worker has another, as with RANK
    a thread, an open file, a socket, CUDA            cannot be forked

A worker that cannot be forked starts as a new process.
"""

import fcntl
import gc
import importlib
import os
import random
import stat
import sys
import threading
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from raftkv.training.observer.import_events import CHOSEN_SEEDS

SCANNED_PREFIXES = {"tqdm.utils": "TQDM_", "fsspec.config": "FSSPEC_"}
"""These modules read all variables, and use only those with the prefix. torch imports tqdm, and Kubeflow gives each agent a RANK."""


class Imports:
    """Imports the modules, and records their effects."""

    def __init__(self, modules: Sequence[str]) -> None:
        self._before = dict(os.environ)
        self._read: set[str] = set()
        self._unseeded: weakref.WeakSet[random.Random] = weakref.WeakSet()
        self._seeded_random = False
        descriptors = _shared_descriptors()
        with self._observed():
            self.load(modules)
        self._after = dict(os.environ)
        self._bit_generators = _unseeded_bit_generators()
        self._obstacle = next(self._obstacles(descriptors), "")

    def load(self, modules: Sequence[str]) -> None:
        """Does the imports. The constructor calls it."""
        for module in modules:
            importlib.import_module(module)

    def note_read(self, variable: str, value: bytes | None) -> None:  # noqa: ARG002 (for subclasses)
        """Called when the imports read it through `os.environ`."""
        self._read.add(variable)

    def obstacle(self, environment: Mapping[str, str]) -> str:
        """In a forked process with this environment: what the imports have done that it must not inherit; "": nothing."""
        torch = sys.modules.get("torch")
        if torch is not None and torch.cuda._is_in_bad_fork():  # noqa: SLF001  # torch has no other way to know
            return "use CUDA"
        differing = sorted(name for name in self._read if self._before.get(name) != environment.get(name))
        return f"read the variable {differing[0]}" if differing else self._obstacle

    def renew(self, environment: Mapping[str, str]) -> None:
        """In a forked process: sets its environment, and gives its generators new entropy. The fork has done so for `random`."""
        removed = self._before.keys() - self._after.keys()
        os.environ.clear()
        os.environ.update({name: value for name, value in environment.items() if name not in removed})
        os.environ.update({name: value for name, value in self._after.items() if self._before.get(name) != value})
        for generator in self._unseeded:
            generator.seed()
        for bits in self._bit_generators:
            bits.state = type(bits)().state
        if (numpy_random := sys.modules.get("numpy.random")) is not None:
            numpy_random.set_state(numpy_random.RandomState().get_state())  # seed() would look like the program's own
        if (torch := sys.modules.get("torch")) is not None:
            torch.default_generator.seed()  # torch.seed() would also give all GPUs one seed

    def _obstacles(self, descriptors: Mapping[int, str]) -> Iterator[str]:
        numpy_random, torch = sys.modules.get("numpy.random"), sys.modules.get("torch")
        if self._seeded_random:
            yield "call random.seed"
        if numpy_random is not None and not any(each is numpy_random.get_bit_generator() for each in self._bit_generators):
            yield "call numpy.random.seed"
        if torch is not None and torch.initial_seed() < CHOSEN_SEEDS:
            yield "call torch.manual_seed"
        for thread in threading.enumerate():
            if thread is not threading.current_thread():
                yield f"start the thread {thread.name}"
        for number, name in _shared_descriptors().items():
            if number not in descriptors:
                yield f"keep {name} open"

    @contextmanager
    def _observed(self) -> Iterator[None]:
        read_variable, seed_instance, seed = type(os.environ).__getitem__, random.Random.seed, random.seed

        def on_read(environment: Any, name: Any) -> Any:
            if os.fsdecode(name).startswith(SCANNED_PREFIXES.get(_reading_module(), "")):
                self.note_read(os.fsdecode(name), environment._data.get(os.fsencode(name)))  # noqa: SLF001 (`get` would recurse)
            return read_variable(environment, name)

        def on_seed_instance(generator: random.Random, a: Any = None, version: int = 2) -> None:
            with suppress(TypeError):  # a subclass that cannot be hashed
                (self._unseeded.add if a is None else self._unseeded.discard)(generator)
            seed_instance(generator, a, version)

        def on_seed(a: Any = None, version: int = 2) -> None:
            self._seeded_random = a is not None
            seed(a, version)

        replacements = (
            (type(os.environ), "__getitem__", on_read),
            (random.Random, "seed", on_seed_instance),
            (random, "seed", on_seed),
        )
        with ExitStack() as restore:
            for owner, name, replacement in replacements:
                restore.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, replacement)
            yield


def _reading_module() -> str:
    """For the replacement of `os.environ.__getitem__`: the module that has called it, directly or through a method such as `items`."""
    frame = sys._getframe(2)  # noqa: SLF001 (documented)
    while frame.f_back is not None and frame.f_globals.get("__name__") == "collections.abc":
        frame = frame.f_back
    return str(frame.f_globals.get("__name__"))


def _unseeded_bit_generators() -> list[Any]:
    """Those of NumPy's generators that have drawn their seed from the operating system."""
    numpy_random = sys.modules.get("numpy.random")
    if numpy_random is None:
        return []
    found = [each for each in gc.get_objects() if issubclass(type(each), numpy_random.BitGenerator)]
    entropies = [getattr(each._seed_seq, "entropy", None) for each in found]  # noqa: SLF001  # public only from NumPy 1.25 on
    return [
        each for each, entropy in zip(found, entropies, strict=True) if isinstance(entropy, int) and entropy >= CHOSEN_SEEDS
    ]


def _shared_descriptors() -> dict[int, str]:
    """The names of the open files whose position, or whose data, forked processes would take from each other."""
    found = {}
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):  # the descriptor of the listing itself
            number = int(link.name)
            if not stat.S_ISCHR(os.fstat(number).st_mode) and not fcntl.fcntl(number, fcntl.F_GETFL) & os.O_APPEND:
                found[number] = str(link.readlink())
    return found
