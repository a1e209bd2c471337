"""Compares requests about keys with the model of raftkv_jepsen, which shares no code with the server.

The model knows neither users, quotas, jobs nor updates. So it does not follow the log by itself: it starts each request from the keys that
the state machine has before it, and must arrive at the same response and the same keys.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from raftkv.errors import KeyNotFoundError, LeaseNotFoundError
from raftkv.pb import kv, rpc
from raftkv.server.state.machine import StateMachine
from raftkv.server.storage.engine import Table
from raftkv_chaos.sim.checks.translation import to_condition, to_row, to_text
from raftkv_chaos.sim.checks.violation import Violation
from raftkv_jepsen import store as model
from raftkv_jepsen.store import Row

_SORT_TARGETS = ("key", "version", "create", "mod", "value")
"""By their numbers in RangeRequest."""


class KeyModel:
    """The keys of a state machine at each of its revisions."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._rows: dict[int, dict[str, Row]] = {}

    def current(self) -> model.Store:
        """Returns the state now. Call it after each entry."""
        machine, revision = self._machine, self._machine.store.revision
        if revision not in self._rows:
            rows = [_row(kv.KeyValue.FromString(encoded)) for _, encoded in machine._state.scan(Table.LIVE)]
            self._rows[revision] = {row.key: row for row in rows}
        return model.Store(revision, machine.store.compact_revision, self._rows[revision], frozenset(machine.lessor.leases))

    def check(self, before: model.Store, request: Any, response: Any) -> Iterator[Violation]:
        """Called right after a request, with its response, which may be an error."""
        try:
            after, expected = model.apply(before, _request(request))
        except KeyError:  # a value of an enum or a kind of operation that does not exist
            return
        if isinstance(response, Exception):
            agrees = "error" in expected or not isinstance(response, KeyNotFoundError | LeaseNotFoundError)
        else:
            agrees = "error" not in expected and self._agrees(request, response, expected) and after == self.current()
        if not agrees:
            text = f"{type(request).__name__} {request} got {response}, but the model has {expected} and {after.rows}"
            yield Violation("model", " ".join(text.split()))

    def _agrees(self, request: Any, response: Any, expected: model.Response) -> bool:
        if isinstance(request, rpc.RangeRequest):
            if "past" in expected:
                if request.revision not in self._rows:  # within an entry that has ended several leases
                    return True
                expected = {"kvs": model.select(self._rows[request.revision], to_text(request.key), to_text(request.range_end))}
            return _range_agrees(request, response, expected["kvs"])
        if isinstance(request, rpc.PutRequest):
            previous = _row(response.prev_kv) if response.HasField("prev_kv") else None
            return previous == (expected["prev"] if request.prev_kv else None)
        if isinstance(request, rpc.DeleteRangeRequest):
            deleted = response.deleted, tuple(map(_row, response.prev_kvs))
            return deleted == (expected["deleted"], expected["prev"] if request.prev_kv else ())
        if (response.succeeded, len(response.responses)) != (expected["succeeded"], len(expected["responses"])):
            return False
        steps = map(_content, request.success if response.succeeded else request.failure)
        return all(map(self._agrees, steps, map(_content, response.responses), expected["responses"], strict=False))


def _range_agrees(request: rpc.RangeRequest, response: rpc.RangeResponse, rows: Sequence[Row]) -> bool:
    """Applies the options of a range to all its rows, as etcd does. The order of equal sort keys is not defined."""
    limit, target = max(0, request.limit), _SORT_TARGETS[request.sort_target]
    bounds = [
        (name, getattr(request, f"min_{name}_revision"), getattr(request, f"max_{name}_revision")) for name in ("create", "mod")
    ]
    chosen = [] if request.count_only else list(rows)
    for name, low, high in bounds:
        chosen = [row for row in chosen if low <= getattr(row, name) <= (high or row.mod)]
    if limit and not request.sort_order and not any(low or high for _, low, high in bounds):
        chosen = chosen[: limit + 1]
    order = sorted((getattr(row, target) for row in chosen), reverse=request.sort_order == request.DESCEND)
    whole = {row._replace(value="") if request.keys_only else row: row for row in chosen}
    returned = [whole.pop(_row(each), None) for each in response.kvs]
    found = [row and getattr(row, target) for row in returned], response.count, response.more
    return found == (order[: limit or None], len(rows), 0 < limit < len(order))


def _request(request: Any) -> model.Request:
    """Raises KeyError for a request that the model cannot express."""
    if isinstance(request, rpc.TxnRequest):
        branches = [tuple(_request(_content(step)) for step in steps) for steps in (request.success, request.failure)]
        return model.Txn(tuple(model.Compare(*to_condition(each)) for each in request.compare), *branches)
    key = to_text(request.key)
    if isinstance(request, rpc.PutRequest):
        return model.Put(key, to_text(request.value), request.lease, request.ignore_value, request.ignore_lease)
    if isinstance(request, rpc.DeleteRangeRequest):
        return model.Delete(key, to_text(request.range_end))
    return model.Range(key, to_text(request.range_end), max(0, request.revision))


def _content(operation: rpc.RequestOp | rpc.ResponseOp) -> Any:
    for _, value in operation.ListFields():
        return value
    raise KeyError("empty operation")


def _row(key_value: kv.KeyValue) -> Row:
    return Row(*to_row(key_value))
