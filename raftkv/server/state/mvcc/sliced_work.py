"""Long work as a generator: it yields between slices of bounded work and returns its result.

The caller (a replica's read scheduler or applier, or the simulator) decides what runs between two slices. Work that ends within
its first slice is returned as a plain value, so small requests have no overhead.
"""

from collections.abc import Generator
from typing import cast, overload

from raftkv.server.threshold import Threshold

type SlicedWork[T] = Generator[None, None, T]
"""Work in slices with a result of type T."""

SLICE_ROWS: Threshold = 500
"""Approximate number of rows between two yields. At 2 us a row, a slice takes a millisecond."""

SLICE_BYTES: Threshold = 1 << 20
"""Approximate number of bytes between two yields."""


def begin[T](work: SlicedWork[T]) -> T | SlicedWork[T]:
    """Runs the first slice. Returns the result if the work is complete, else the remaining work."""
    try:
        next(work)
    except StopIteration as done:
        return cast("T", done.value)
    return work


@overload
def finish[T](work: SlicedWork[T]) -> T: ...


@overload
def finish[T](work: T) -> T: ...


def finish(work: object) -> object:
    """Runs the work to its end without pausing. Any other value is returned as it is."""
    if not isinstance(work, Generator):
        return work
    try:
        while True:
            next(work)
    except StopIteration as done:
        return done.value
