"""Reduces a seed with different responses to the requests that cause the difference:
`python -m tests.interop.conformance.shrink SEED [REQUESTS]`.

Each attempt replays a shorter list on new servers, so this takes a minute or two.
"""

import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv_chaos.rigs.etcd import EtcdCluster
from tests.harness.raftkv import RaftkvCluster
from tests.interop.conformance.comparison import Comparison, ResponsesDifferError, shown

DEFAULT_REQUESTS = 1500


def shortest(requests: Sequence[Message], differs: Callable[[Sequence[Message]], bool]) -> list[Message]:
    """Removes parts of decreasing size as long as the rest still causes a difference (delta debugging, Zeller 1999)."""
    kept = list(requests)
    size = len(kept) // 2
    while size:
        start = 0
        while start < len(kept):
            shorter = kept[:start] + kept[start + size :]
            if differs(shorter):
                kept = shorter
            else:
                start += size
        size //= 2
    return kept


def replay(requests: Sequence[Message], *, directory: Path) -> ResponsesDifferError | None:
    """Returns the first difference that these requests cause on two new servers."""
    with (
        EtcdCluster(directory / "etcd", options={"unsafe-no-fsync": "true"}) as etcd,
        RaftkvCluster(directory / "raftkv") as raftkv,
    ):
        comparison = Comparison(etcd, raftkv, seed=0)
        try:
            for request in requests:
                comparison.check(request)
        except ResponsesDifferError as error:
            return error
    return None


def first_difference(seed: int, count: int, *, directory: Path) -> tuple[list[Message], ResponsesDifferError] | None:
    """Returns the requests before the first difference in a seed's run, and the difference."""
    with (
        EtcdCluster(directory / "etcd", options={"unsafe-no-fsync": "true"}) as etcd,
        RaftkvCluster(directory / "raftkv") as raftkv,
    ):
        comparison = Comparison(etcd, raftkv, seed=seed)
        try:
            comparison.run(count)
        except ResponsesDifferError as error:
            return comparison.sent, error
    return None


def main() -> int:
    """Prints the shortest list of requests that still causes a difference."""
    seed, count = int(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else DEFAULT_REQUESTS
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder)
        found = first_difference(seed, count, directory=directory)
        if found is None:
            sys.stdout.write(f"seed {seed}: no difference in {count} requests\n")
            return 0
        sent, error = found
        writes = [request for request in sent if not isinstance(request, rpc.RangeRequest)]

        def differs(requests: Sequence[Message]) -> bool:
            again = replay([*requests, error.request], directory=directory)
            return again is not None and again.request == error.request

        kept = shortest(writes, differs)
        again = replay([*kept, error.request], directory=directory)
    for request in kept:
        sys.stdout.write(f"{type(request).__name__} {shown(request)}\n")
    sys.stdout.write(f"{again or error}\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
