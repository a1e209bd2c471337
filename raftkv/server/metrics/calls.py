"""Counts gRPC calls and bytes.

A call costs two dictionary look-ups and three additions. Names and labels are those of go-grpc-prometheus.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

from raftkv.errors import Code
from raftkv.server.metrics.samples import buckets
from raftkv.server.replica.metrics import Histogram
from raftkv.server.rpc.method import CODE_NAMES, Kind, RpcMethod

HANDLING_BOUNDS_S: Final[tuple[float, ...]] = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
WAITING_METHODS: Final = ("Lock", "Campaign", "Barrier", "Quorum", "Defragment", "Compact", "Hash", "HashKV")
"""Unary calls that wait for other clients or read all data. Their duration is no measure of latency."""

_TYPES: Final[Mapping[Kind, str]] = {
    Kind.UNARY: "unary",
    Kind.CLIENT_STREAM: "client_stream",
    Kind.SERVER_STREAM: "server_stream",
    Kind.BIDI: "bidi_stream",
}
_LABELS: Final = ("grpc_type", "grpc_service", "grpc_method")


class _Row:
    """The counters of a method."""

    __slots__ = ("handled", "labels", "seconds", "started")

    def __init__(self, method: RpcMethod) -> None:
        service, _, name = method.path[1:].partition("/")
        self.labels = [_TYPES[method.kind], service, name]
        self.started = 0
        self.handled = [0] * len(Code)
        """Indexed by code."""
        self.seconds = Histogram(HANDLING_BOUNDS_S)


class CallCounts:
    """Counters for all calls of clients. `started`, `handled`, `received` and `sent` are callbacks for http2's Hooks."""

    def __init__(self, methods: Iterable[RpcMethod]) -> None:
        self._rows = {method.path: _Row(method) for method in methods}
        self._received = 0
        self._sent = 0

    # --- hooks ------------------------------------------------------------------------------------------------------

    def started(self, method: RpcMethod) -> None:
        """Counts a call that starts."""
        self._rows[method.path].started += 1

    def handled(self, method: RpcMethod, code: Code, seconds: float) -> None:
        """Counts a call that has ended."""
        row = self._rows[method.path]
        row.handled[code] += 1
        row.seconds.observe(seconds)

    def received(self, size: int) -> None:
        """Counts bytes from a client."""
        self._received += size

    def sent(self, size: int) -> None:
        """Counts bytes to a client."""
        self._sent += size

    # --- samples ----------------------------------------------------------------------------------------------------

    def totals(self) -> tuple[int, list[int]]:
        """Returns the number of calls, and the durations of unary calls that do not wait, in the buckets of HANDLING_BOUNDS_S."""
        rows = self._rows.values()
        timed = [row.seconds.counts for row in rows if row.labels[0] == "unary" and row.labels[2] not in WAITING_METHODS]
        return sum(row.started for row in rows), [sum(bucket) for bucket in zip(*timed, strict=True)]

    def samples(self) -> Iterator[Metric]:
        """Methods without calls have samples with 0, so that started minus handled can always be computed."""
        started = CounterMetricFamily("grpc_server_started_total", "Calls started.", labels=_LABELS)
        handled = CounterMetricFamily(
            "grpc_server_handled_total", "Calls completed, by status.", labels=(*_LABELS, "grpc_code")
        )
        seconds = HistogramMetricFamily("grpc_server_handling_seconds", "Duration of calls.", labels=_LABELS)
        for row in self._rows.values():
            started.add_metric(row.labels, row.started)
            for code in Code:
                if row.handled[code] or code is Code.OK:
                    handled.add_metric([*row.labels, CODE_NAMES[code]], row.handled[code])
            if row.started:
                seconds.add_metric(row.labels, buckets(row.seconds), row.seconds.total)
        yield from (started, handled, seconds)
        yield CounterMetricFamily("etcd_network_client_grpc_received_bytes_total", "Bytes from clients.", self._received)
        yield CounterMetricFamily("etcd_network_client_grpc_sent_bytes_total", "Bytes to clients.", self._sent)
