"""Distributed tracing: where a request spends its time, from the client through the log to the response (docs/operations/slow-requests.md).

    context    W3C's traceparent, and its binary form in the log
    recorder   the interface for spans, sampling, and the creation of a recorder
    otlp       sends spans to a collector with OpenTelemetry's SDK, an optional dependency

A request that is not recorded costs only the check whether there is a recorder.
"""

from raftkv._net.tracing.context import TraceContext, current, pack, parse_traceparent, traceparent, unpack
from raftkv._net.tracing.recorder import OpenSpan, Recorder, Sampling, open_recorder

__all__ = [
    "OpenSpan",
    "Recorder",
    "Sampling",
    "TraceContext",
    "current",
    "open_recorder",
    "pack",
    "parse_traceparent",
    "traceparent",
    "unpack",
]
