"""`-w protobuf`: the serialized response."""

from collections.abc import Iterator

import click
from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv_cli.formats.printable import OutputStyle, PairBatches, Printable, PrintableResponse


def render(response: PrintableResponse, style: OutputStyle) -> bytes:
    """Serializes a response. Results that consist of several responses are not supported."""
    message = response.message if isinstance(response, Printable) else response
    if not isinstance(message, Message):
        raise click.UsageError("protobuf not supported as output format")
    return message.SerializeToString()


def render_range(summary: rpc.RangeResponse, batches: PairBatches, style: OutputStyle) -> Iterator[bytes]:
    """Serializes a range in pieces, in the order of its field numbers."""
    yield render(rpc.RangeResponse(header=summary.header), style)
    for pairs in batches:
        yield render(rpc.RangeResponse(kvs=pairs), style)
    yield render(rpc.RangeResponse(more=summary.more, count=summary.count), style)
