"""The clients that hold a lock or wait for it, with their processes."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple


class Contender(NamedTuple):
    """A holder or a waiting client.

    The last four fields are None for etcd's clients and servers, and for a third of the TTL after the cluster has changed its leader.
    """

    key: bytes
    value: bytes
    token: int
    """The revision that created its key."""
    lease: int
    holds: bool
    host: str | None = None
    pid: int | None = None
    program: str | None = None
    since: datetime | None = None
    """When it began to hold, or to wait."""


class Owners:
    """Tracks which process owns which key. This base class knows none; `raftkv.client.owners` uses the cluster."""

    def process(self) -> str | None:
        """This process, for people."""
        return None

    def add(self, key: bytes, *, holds: bool) -> None:
        """Called when this process begins to wait with a key, or to hold it."""

    def remove(self, key: bytes) -> None:
        """Reverses `add`."""

    def set_stopping(self, key: bytes, work: str) -> None:
        """Called while a hold that has ended keeps its key for `work`."""

    async def find_stopping(self, keys: Sequence[bytes]) -> dict[bytes, str]:  # noqa: ARG002   # for subclasses
        """Returns the keys of holders that are stopping, with the work for which each waits."""
        return {}

    async def describe(self, contenders: Sequence[Contender]) -> list[Contender]:
        """Returns the contenders with what is known about their processes."""
        return list(contenders)
