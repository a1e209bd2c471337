"""What the readers of a changing copy share: passes that see one state, and the difference between two states."""

from abc import abstractmethod
from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import NamedTuple


class Diff[Value](NamedTuple):
    """What has happened since the reader's last state. An entry that came and went in between is in none of the lists."""

    added: list[Value]
    changed: list[Value]
    """As they are now."""
    removed: list[Value]
    """As the reader last saw them."""


def diff[Value](before: Mapping[bytes, Value], after: Mapping[bytes, Value]) -> Diff[Value]:
    """Compares two states. Each list is in the order of the keys."""
    differing = sorted(key for key, value in after.items() if before.get(key) is not value and before.get(key) != value)
    return Diff(
        added=[after[key] for key in differing if key not in before],
        changed=[after[key] for key in differing if key in before],
        removed=[before[key] for key in sorted(before.keys() - after.keys())],
    )


class ChangingMapping[Key, Value](Mapping[Key, Value]):
    """A mapping that another task or thread changes. The views of `Mapping` would look up each key again, and raise KeyError."""

    @abstractmethod
    def _pairs(self) -> Iterable[tuple[Key, Value]]:
        """The keys and values of the current state, which later changes do not affect."""

    def items(self) -> ItemsView[Key, Value]:
        """The keys and values. Each pass sees one state, so `dict(mapping.items())` is a consistent copy."""
        return _Items(self)

    def values(self) -> ValuesView[Value]:
        """The values. Each pass sees one state."""
        return _Values(self)


class _Items[Key, Value](ItemsView[Key, Value]):
    _mapping: ChangingMapping[Key, Value]

    def __iter__(self) -> Iterator[tuple[Key, Value]]:
        return iter(self._mapping._pairs())


class _Values[Value](ValuesView[Value]):
    _mapping: ChangingMapping[object, Value]

    def __iter__(self) -> Iterator[Value]:
        return (value for _, value in self._mapping._pairs())

    def __contains__(self, value: object) -> bool:
        return any(each == value for each in self)
