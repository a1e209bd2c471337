"""The features with their usual sizes, and the interfaces with their peers."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from benchmarks.features.api_cases import GATEWAY, GRPC
from benchmarks.features.cli_cases import CLI, SHARED
from benchmarks.features.client_cases import ASYNCIO, BLOCKING
from benchmarks.features.kazoo_cases import KAZOO
from benchmarks.features.trial import Case


class Size(NamedTuple):
    """The usual size of a feature."""

    unit: str
    amount: int | None = None
    """None: as many as the store has keys."""


KEYS = Size("keys")
VALUE = Size("bytes", 1_000)
STORE = Size("keys in the store")
"""For a feature that has no size of its own."""

FEATURES = {
    "list": KEYS,
    "list-json": KEYS,
    "count": KEYS,
    "catch-up": Size("events"),
    "ls": KEYS,
    "find": KEYS,
    "du": KEYS,
    "export": KEYS,
    "checksum": KEYS,
    "snapshot-save": KEYS,
    "snapshot-restore": KEYS,
    "member-list": STORE,
    "status": STORE,
    "compaction": Size("old versions"),
    "defragment": KEYS,
    "get": VALUE,
    "put": VALUE,
    "txn": Size("puts", 10),
    "watch": VALUE,
    "tree-cache": Size("keys", 200),
    "history": Size("versions", 50),
    "lease-grant": STORE,
    "lease-renew": Size("keys", 10),
    "lease-revoke": Size("keys", 100),
    "lock": STORE,
    "read-lock": STORE,
    "semaphore": Size("slots", 8),
    "election": STORE,
    "queue": Size("items", 100),
    "counter": STORE,
    "barrier": STORE,
    "party": STORE,
    "user": STORE,
    "import": KEYS,
    "delete": KEYS,
}
"""In the order in which they run. Those that work on the whole store precede those that add keys to it."""

INTERFACES = {"grpc": GRPC, "gateway": GATEWAY, "asyncio": ASYNCIO, "blocking": BLOCKING, "cli": CLI}
ON_ZOOKEEPER = "kazoo"
_PYTHON_PEERS = {"grpcio, etcd": GRPC, ON_ZOOKEEPER: KAZOO}
PEERS: Mapping[str, Mapping[str, Mapping[str, Case]]] = {
    "grpc": {"etcd": GRPC},
    "gateway": {"etcd": {name: case for name, case in GATEWAY.items() if name != "checksum"}},  # 3.5.1 lacks its path
    "asyncio": _PYTHON_PEERS,
    "blocking": _PYTHON_PEERS,
    "cli": {"etcdutl": {"snapshot-restore": SHARED["snapshot-restore"]}, "etcdctl": SHARED},
}
"""The peer of a row is the first of its interface that has the feature."""


class Cell(NamedTuple):
    """One feature through one interface: a row of the report."""

    feature: str
    interface: str

    @property
    def case(self) -> Case:
        return INTERFACES[self.interface][self.feature]

    @property
    def peer(self) -> tuple[str, Case] | None:
        """The name and the case of the peer."""
        return next(
            ((name, cases[self.feature]) for name, cases in PEERS[self.interface].items() if self.feature in cases), None
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a run measures."""

    features: Sequence[str] = tuple(FEATURES)
    interfaces: Sequence[str] = tuple(INTERFACES)
    keys: int = 2_000
    """In the store, at the usual size."""
    repeats: int = 100

    def cells(self) -> Iterator[Cell]:
        """Returns the cells in the order in which they run."""
        for feature in FEATURES:
            if feature in self.features:
                yield from (Cell(feature, name) for name in self.interfaces if feature in INTERFACES[name])

    def size(self, feature: str) -> int:
        """Returns the usual size."""
        return FEATURES[feature].amount or self.keys
