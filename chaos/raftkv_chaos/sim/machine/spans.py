"""A recorder of spans for simulated nodes, so that traced requests take their own paths through the log."""

from dataclasses import dataclass

from raftkv._net.tracing import TraceContext
from raftkv._net.tracing.context import Attributes


@dataclass(slots=True)
class _Span:
    context: TraceContext

    def end(self, error: BaseException | None = None, attributes: Attributes | None = None) -> None:
        """No-op."""


class DroppedSpans:
    """A raftkv._net.tracing.Recorder that keeps nothing."""

    def begin(self, name: str, parent: TraceContext | None, *, attributes: Attributes | None = None) -> _Span:  # noqa: ARG002 (the interface)
        return _Span(parent or TraceContext(1, 1))

    def record(self, name: str, parent: TraceContext, start: float, end: float, attributes: Attributes | None = None) -> None:
        """No-op."""

    def close(self) -> None:
        """No-op."""
