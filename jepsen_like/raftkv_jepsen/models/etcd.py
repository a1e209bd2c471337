"""The whole etcd store with revisions, transactions and leases, as one object.

It cannot be partitioned, because all keys share one revision. But the revision in a response fixes the position of the request,
which keeps the search short. Requests with an unknown outcome stay open. Serializable reads may be stale and have their own
checker.
"""

from collections.abc import Hashable, Mapping, Sequence

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import UNKNOWN, Operation
from raftkv_jepsen.models.model import WHOLE, Action, Model, State
from raftkv_jepsen.store import EMPTY, Gap, Range, Store, apply, matches, parse_request, writes


class EtcdModel(Model):
    """Actions: (request, recorded response, its revision or None). A lease may expire at any time after it was granted."""

    name = "etcd"

    def __init__(self, gaps: Mapping[int, int] | None = None) -> None:
        """`gaps`: the revisions of other clients (`Replay.gaps`). The order of reads within one gap is not checked."""
        self._gaps = gaps or {}

    def initial(self) -> State:
        return EMPTY

    def action(self, operation: Operation) -> Action | None:
        try:
            request = parse_request(operation.f, operation.argument)
            response = dict(operation.outcome) if operation.end is not None and isinstance(operation.outcome, tuple) else {}
        except (HistoryError, ValueError) as error:
            raise HistoryError(f"{operation}: {error}") from error
        if isinstance(request, Range) and (request.serializable or request.max_staleness_s is not None):
            return None
        if operation.end is None or operation.outcome is UNKNOWN:
            return None if not writes(request) else (request, UNKNOWN, None)
        return (request, operation.outcome, response.get("revision"))

    def step(self, state: State, action: Action) -> Sequence[State]:
        request, recorded, revision = action
        assert isinstance(state, Store)
        before = state
        if revision is not None and revision > state.revision and state.revision in self._gaps:
            before, _ = apply(state, Gap(min(revision, self._gaps[state.revision])))
        if revision is not None and not 0 <= revision - before.revision <= 1:
            return ()
        after, expected = apply(before, request)
        if after is before:
            after = state  # the search relies on reads that leave the state as it is
        if recorded is UNKNOWN:
            return (after,)
        return (after,) if matches(expected, recorded) else ()

    def reads(self, action: Action) -> bool:
        return not writes(action[0])

    def part(self, operation: Operation) -> Hashable:  # noqa: ARG002
        return WHOLE
