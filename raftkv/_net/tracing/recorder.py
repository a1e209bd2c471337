"""The interface for spans, and `Sampling`, which decides which requests are recorded."""

from collections.abc import Callable, Mapping
from random import Random
from typing import Protocol

from raftkv._net.tracing.context import TRACEPARENT, Attributes, TraceContext, parse_traceparent
from raftkv.errors import ConfigError


class OpenSpan(Protocol):
    """A span that has started."""

    context: TraceContext
    """Identifies the span to its children."""

    def end(self, error: BaseException | None = None, attributes: Attributes | None = None) -> None:
        """Ends the span. Call it once."""
        ...


class Recorder(Protocol):
    """Receives spans on the event loop, without blocking. Times are those of the clock that the recorder was created with."""

    def begin(self, name: str, parent: TraceContext | None, *, attributes: Attributes | None = None) -> OpenSpan:
        """Starts the span of a served call. Without a parent it starts a new trace."""
        ...

    def record(self, name: str, parent: TraceContext, start: float, end: float, attributes: Attributes | None = None) -> None:
        """Records a span that has already ended."""
        ...

    def close(self) -> None:
        """Sends the remaining spans and stops. May block for some seconds."""
        ...


class Sampling:
    """Decides which requests are recorded: those whose caller records its span, and a random share of requests without a trace
    context.
    """

    def __init__(self, ratio: float, rng: Random) -> None:
        """`ratio`: the share of requests without a traceparent that is recorded, from 0 to 1."""
        self._ratio = ratio
        self._rng = rng

    def decide(self, metadata: Mapping[str, str | bytes]) -> tuple[bool, TraceContext | None]:
        """Whether to record a request, and the parent of its span."""
        header = metadata.get(TRACEPARENT)
        if header is not None:
            parent = parse_traceparent(str(header))
            if parent is not None:
                return parent.sampled, parent
        return self._ratio > 0.0 and self._rng.random() < self._ratio, None


def open_recorder(
    collector: str, *, service: str, node: str, now: Callable[[], float], unix_time: Callable[[], float]
) -> Recorder | None:
    """Creates the recorder for a collector. None without a collector.

    Raises:
        ConfigError: The collector's address is invalid, or OpenTelemetry is not installed.
    """
    if not collector:
        return None
    try:
        from raftkv._net.tracing.otlp import to_collector  # noqa: PLC0415 (optional, and it takes a while to load)
    except ImportError as error:
        raise ConfigError(
            "--tracing-endpoint: traces need OpenTelemetry: pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-grpc"
        ) from error
    return to_collector(collector, service=service, node=node, now=now, unix_time=unix_time)
