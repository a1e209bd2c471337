"""Checks that a resumed epoch skips the samples that were trained, whatever decides about their order.

A checkpoint has a digest of the indices that each sampler has yielded up to its step, as "NAME=DIGEST NAME=DIGEST". A name contains
all that the indices rightly depend on, such as the rank. So only a worker that must get the same indices compares them.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, SupportsIndex

from torch.utils.data import DataLoader, IterableDataset

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import world_rank, world_size
from raftkv.torch._loop.digests import SAMPLES, is_exempt, way_out
from raftkv.torch._loop.patching import replaced
from raftkv.training.manifest import Progress


class TrainedIndices:
    """Of the current epoch of one training. No method is a collective call."""

    def __init__(self) -> None:
        self._digests: dict[str, list[int]] = {}
        """By name, the digest after each step. A loader reads ahead, so the last ones are not trained yet."""
        self.resumed: Progress | None = None
        """The owner sets it for the epoch whose trained steps it skips."""

    def after(self, steps: int) -> str:
        """The value of `Progress.indices` after this many steps of the epoch."""
        return " ".join(f"{name}={each[steps - 1]}" for name, each in self._digests.items() if 0 < steps <= len(each))

    def record(self, name: str, per_step: int, items: Iterator[Any]) -> Iterator[Any]:
        """Passes on the indices or the batches of an epoch, of which a step takes `per_step`."""
        name = f"{name},{per_step}"
        digests = self._digests[name] = []
        digest = 0
        step = []
        for item in items:
            step.append(_plain(item))
            if len(step) == per_step:
                digest = zlib.crc32(repr(step).encode(), digest)
                digests.append(digest)
                step.clear()
                self._compare(name, len(digests), digest)
            yield item

    @contextmanager
    def recording(self, loaders: Iterable[Any], accumulation: int) -> Iterator[None]:
        """Records the iterations that begin in this block. Streams have no indices, and stateful loaders skip nothing."""
        with ExitStack() as changes:
            for number, loader in enumerate(loaders):
                is_indexed = isinstance(loader, DataLoader) and not isinstance(loader.dataset, IterableDataset)
                if is_indexed and not hasattr(loader, "load_state_dict"):
                    attribute = "sampler" if loader.batch_sampler is None else "batch_sampler"
                    record = partial(self.record, f"loader{number},rank{world_rank()}of{world_size()}", accumulation)
                    changes.enter_context(replaced(loader, **{attribute: _Recorded(getattr(loader, attribute), record)}))
            yield

    def _compare(self, name: str, steps: int, digest: int) -> None:
        if self.resumed is None or steps != self.resumed.epoch_step:
            return
        saved = dict(each.split("=") for each in self.resumed.indices.split())
        if name in saved and saved[name] != str(digest) and not is_exempt(SAMPLES):
            raise ConfigError(
                f"the samples that the resume skips are not those that the first {steps} steps of epoch {self.resumed.epoch}"
                " have trained, so this epoch would train some samples twice and others never. Use the same data and seed, and a"
                f" sampler whose order depends only on set_epoch(). To accept that, {way_out([SAMPLES])}"
            )


class _Recorded:
    """A proxy of a sampler. Frameworks test its class, and search it for `set_epoch`."""

    def __init__(self, sampler: Any, record: Callable[[Iterator[Any]], Iterator[Any]]) -> None:
        vars(self).update(_proxied=sampler, _record=record)

    @property  # type: ignore[misc]  # it has no setter
    def __class__(self) -> type:
        return type(self._proxied)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_proxied"), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._proxied, name, value)

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        """A pickle or a copy is one of the sampler alone, so no checkpoint names this class."""
        return self._proxied.__reduce_ex__(protocol)

    def __len__(self) -> int:
        return len(self._proxied)

    def __iter__(self) -> Iterator[Any]:
        recorded: Iterable[Any] = self._record(iter(self._proxied))
        return iter(recorded)


def _plain(index: Any) -> Any:
    """None for an object, whose `repr` may contain its address."""
    if isinstance(index, int | str):
        return index
    if isinstance(index, list | tuple | range):
        return [*map(_plain, index)]
    return _plain(index.tolist()) if hasattr(index, "tolist") else None
