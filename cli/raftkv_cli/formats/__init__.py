"""Output formats, one module each. They format protobuf responses byte for byte as etcdctl 3.5 does."""

from collections.abc import Iterator
from importlib import import_module
from types import ModuleType

from raftkv.pb import rpc
from raftkv_cli.formats.printable import (
    EndpointHealth,
    EndpointStatus,
    HealthList,
    OutputStyle,
    PairBatches,
    Printable,
    PrintableResponse,
    StatusList,
)

__all__ = [
    "EndpointHealth",
    "EndpointStatus",
    "HealthList",
    "OutputStyle",
    "Printable",
    "PrintableResponse",
    "StatusList",
    "render",
    "render_range",
]

_MODULES = {"simple": "simple", "fields": "fields", "json": "json_text", "table": "table", "protobuf": "protobuf"}


def render(write_out: str, response: PrintableResponse, style: OutputStyle) -> bytes:
    """Formats a response."""
    rendered: bytes = _module(write_out).render(response, style)
    return rendered


def render_range(write_out: str, summary: rpc.RangeResponse, batches: PairBatches, style: OutputStyle) -> Iterator[bytes]:
    """Yields in pieces what `render` returns for a range. `summary`: the response without its pairs."""
    pieces: Iterator[bytes] = _module(write_out).render_range(summary, batches, style)
    return pieces


def _module(write_out: str) -> ModuleType:
    """Imports only the module of the format."""
    return import_module(f"raftkv_cli.formats.{_MODULES[write_out]}")
