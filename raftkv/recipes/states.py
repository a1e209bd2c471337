"""What the readers of a changing copy share: passes that see one state, and the changes since their last state."""

from abc import abstractmethod
from collections.abc import Generator, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import contextmanager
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


type Unread[Value] = dict[bytes, Value | None]
"""The keys that have changed, as one reader last saw them."""


class Readers[Value]:
    """Collects the changes of a copy for each reader. A key that came and went leaves nothing, which bounds the memory for a slow one."""

    def __init__(self) -> None:
        self._unread: dict[object, Unread[Value]] = {}

    @contextmanager
    def reading(self, state: Mapping[bytes, Value]) -> Generator[Unread[Value]]:
        """Adds a reader that has seen nothing of `state`."""
        reader = object()
        self._unread[reader] = dict.fromkeys(state)
        try:
            yield self._unread[reader]
        finally:
            del self._unread[reader]

    def changed(self, key: bytes, before: Value | None, after: Value | None) -> None:
        """Records a change. None: the key does not exist."""
        for unread in self._unread.values():
            if unread.setdefault(key, before) == after:
                del unread[key]

    def replaced(self, before: Mapping[bytes, Value], after: Mapping[bytes, Value]) -> None:
        """Records the changes from one state to another."""
        if self._unread:
            for key in {**before, **after}:
                self.changed(key, before.get(key), after.get(key))


def take_diff[Value](unread: Unread[Value], state: Mapping[bytes, Value]) -> Diff[Value]:
    """Returns a reader's changes up to `state`, and marks them as read."""
    before = {key: value for key, value in unread.items() if value is not None}
    after = {key: state[key] for key in unread if key in state}
    unread.clear()
    return diff(before, after)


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
