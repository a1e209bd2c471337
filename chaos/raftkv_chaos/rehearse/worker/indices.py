"""Finds the indices in their dataset of the samples that a model gets.

A framework may read ahead, so a row is looked up among the latest batches of all DataLoaders. Rows that the program has changed
since, as with mixup, are taken for those of the last batch.
"""

# ruff: noqa: SLF001 (a DataLoader has no hook for its indices)

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from torch.utils.data import Subset
from torch.utils.data.dataloader import _BaseDataLoaderIter

KEPT_BATCHES = 1024
"""Hugging Face's Trainer reads all batches of a step at once."""


@dataclass(slots=True, eq=False)
class Batch:
    """As a loader has returned it."""

    indices: list[int]
    """Empty for a stream."""
    rows: set[str]
    is_first: bool
    """Of its iteration."""


class Loaders:
    """Observes all DataLoaders of one worker."""

    def __init__(self, rows_of: Callable[[object], Iterable[str]]) -> None:
        """`rows_of` returns the digests of the rows in a batch."""
        self._rows_of = rows_of
        self._latest: deque[Batch] = deque(maxlen=KEPT_BATCHES)

    def install(self) -> None:
        """An iterator returns its batches in the order in which it has requested their indices."""
        kind: Any = _BaseDataLoaderIter
        next_index = kind._next_index
        next_batch = kind.__next__
        reset = kind._reset

        def request(iterator: Any) -> Any:
            indices = next_index(iterator)
            vars(iterator).setdefault("requested", deque()).append(_resolved(iterator._dataset, indices))
            return indices

        def receive(iterator: Any) -> Any:
            batch = next_batch(iterator)
            requested = vars(iterator).get("requested")
            indices = requested.popleft() if requested else []
            self._latest.appendleft(Batch(indices, {*self._rows_of(batch)}, iterator._num_yielded == 1))
            return batch

        def begin_again(iterator: Any, *args: Any, **options: Any) -> None:
            vars(iterator).pop("requested", None)
            reset(iterator, *args, **options)

        kind._next_index = request
        kind.__next__ = receive
        kind._reset = begin_again

    def source_of(self, rows: list[str]) -> Batch | None:
        """The batch that has these rows; None: the program has no DataLoader."""
        latest = [*self._latest]
        if not rows or not latest:
            return None
        return next((each for each in latest if each.rows.issuperset(rows)), latest[0])


def _resolved(dataset: Any, indices: Any) -> list[int]:
    """Those below `random_split`, whose result may differ after a restart."""
    if isinstance(indices, list | tuple) or hasattr(indices, "tolist"):
        with suppress(TypeError, ValueError, LookupError):
            while isinstance(dataset, Subset):
                indices = [dataset.indices[each] for each in indices]
                dataset = dataset.dataset
            return [*map(int, indices)]
    return []
