"""The trace context of a request (W3C Trace Context, level 1).

    traceparent    00-<trace id, 32 digits>-<parent id, 16 digits>-<flags, 2 digits>    lower-case hexadecimal
    in the log     trace id u128, parent id u64: only for requests that are recorded

`tracestate` is not forwarded: it belongs to other systems and would not describe the spans created here.
"""

import re
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final, NamedTuple

from raftkv.errors import Code

TRACEPARENT: Final = "traceparent"
_FORM: Final = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_SAMPLED: Final = 1
_TRACE_BYTES, _SPAN_BYTES = 16, 8

Attributes = Mapping[str, str | int]
"""The attributes of a span."""


class TraceContext(NamedTuple):
    """Identifies a span."""

    trace_id: int
    span_id: int
    sampled: bool = True
    """Whether the caller records its span, so that the spans below it are recorded, too."""

    @property
    def trace_hex(self) -> str:
        """The trace id as in logs and on dashboards."""
        return f"{self.trace_id:032x}"


current: ContextVar[TraceContext | None] = ContextVar("raftkv.trace", default=None)
"""The recorded span that the current code belongs to, if any."""


def parse_traceparent(text: str) -> TraceContext | None:
    """Parses the header. None: it is invalid and must be ignored (section 3.2.2)."""
    match = _FORM.fullmatch(text)
    if match is None or match[1] == "ff" or (match[1] == "00" and match[5]):
        return None
    trace_id, span_id = int(match[2], 16), int(match[3], 16)
    if not trace_id or not span_id:
        return None
    return TraceContext(trace_id, span_id, bool(int(match[4], 16) & _SAMPLED))


def traceparent(context: TraceContext) -> str:
    """Formats the header."""
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{int(context.sampled):02x}"


def pack(context: TraceContext) -> bytes:
    """Encodes the context of a recorded span for the log."""
    return context.trace_id.to_bytes(_TRACE_BYTES, "big") + context.span_id.to_bytes(_SPAN_BYTES, "big")


def unpack(data: bytes) -> TraceContext | None:
    """Decodes what `pack` has encoded; None for anything else."""
    if len(data) != _TRACE_BYTES + _SPAN_BYTES:
        return None
    return TraceContext(int.from_bytes(data[:_TRACE_BYTES], "big"), int.from_bytes(data[_TRACE_BYTES:], "big"))


def call_attributes(path: str) -> Attributes:
    """The attributes of a call's span. OpenTelemetry has deprecated `rpc.system` and `rpc.service`, which users' queries may have."""
    service, _, method = path[1:].partition("/")
    return {"rpc.system.name": "grpc", "rpc.system": "grpc", "rpc.service": service, "rpc.method": method}


def status_attributes(code: Code) -> Attributes:
    """The attributes of a call's result, under the current name and the deprecated one."""
    return {"rpc.response.status_code": code.name, "rpc.grpc.status_code": int(code)}
