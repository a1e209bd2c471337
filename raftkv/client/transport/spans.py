"""OpenTelemetry spans for the client's calls, for clients with a tracer."""

from collections.abc import Iterator
from contextlib import contextmanager

from opentelemetry.trace import SpanKind, Tracer
from opentelemetry.trace.status import Status, StatusCode

from raftkv._net.tracing import TraceContext, traceparent
from raftkv._net.tracing.context import TRACEPARENT, call_attributes, status_attributes
from raftkv.client.transport.channel import Metadata
from raftkv.errors import Code, RequestError


class CallSpans:
    """Creates one span for each call with all its attempts. Spans contain no keys or values."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    @contextmanager
    def around(self, path: str) -> Iterator[Metadata]:
        """The metadata that makes the server's spans children of this one."""
        attributes = call_attributes(path)
        with self._tracer.start_as_current_span(
            path[1:], kind=SpanKind.CLIENT, attributes=attributes, record_exception=False, set_status_on_exception=False
        ) as span:
            made = span.get_span_context()
            context = TraceContext(made.trace_id, made.span_id, sampled=made.trace_flags.sampled)
            try:
                yield ((TRACEPARENT.encode(), traceparent(context).encode()),) if made.is_valid else ()
            except BaseException as error:
                if isinstance(error, RequestError):
                    span.set_attributes(status_attributes(error.code))
                span.set_status(Status(StatusCode.ERROR, type(error).__name__))
                raise
            span.set_attributes(status_attributes(Code.OK))
