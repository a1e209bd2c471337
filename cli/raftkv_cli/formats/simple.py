"""`-w simple`: keys and values on a line each; lists as comma-separated lines."""

from collections.abc import Iterable, Iterator

from raftkv.pb import kv, rpc
from raftkv_cli.formats import go
from raftkv_cli.formats.printable import (
    EndpointHealth,
    HealthList,
    OutputStyle,
    PairBatches,
    Printable,
    PrintableResponse,
    StatusList,
    member_row,
    status_row,
)
from raftkv_cli.formats.terminal import visible_bytes


def render(response: PrintableResponse, style: OutputStyle) -> bytes:
    """Formats a response as lines."""
    return _text(_lines(response, style), style)


def render_range(summary: rpc.RangeResponse, batches: PairBatches, style: OutputStyle) -> Iterator[bytes]:
    """Formats a range in pieces."""
    yield render(summary, style)
    for pairs in batches:
        yield _text(pair_lines(pairs, style), style)


def _text(lines: Iterable[bytes], style: OutputStyle) -> bytes:
    if style.at_terminal:
        lines = (visible_bytes(line, keep="\t") for line in lines)
    return b"\n".join([*lines, b""])


def unhealthy_line(item: EndpointHealth) -> str:
    """Returns the line for an unhealthy endpoint, which goes to stderr."""
    return f"{item.endpoint} is unhealthy: failed to commit proposal: {item.error}"


def _lines(response: PrintableResponse, style: OutputStyle) -> Iterator[bytes]:
    match response:
        case rpc.TxnResponse():
            yield from _transaction(response, style)
        case rpc.RangeResponse() | rpc.PutResponse() | rpc.DeleteRangeResponse():
            yield from _operation(response, style)
        case rpc.MemberListResponse():
            yield from (", ".join(member_row(member)).encode() for member in response.members)
        case rpc.AlarmResponse():
            yield from (_alarm(alarm).encode() for alarm in response.alarms)
        case StatusList():
            yield from (", ".join(status_row(item, go.size(item.status.dbSize))).encode() for item in response.items)
        case Printable():
            yield from response.lines(style)
        case HealthList():
            yield from (_healthy(item).encode() for item in response.items if not item.error)


def _operation(response: rpc.RangeResponse | rpc.PutResponse | rpc.DeleteRangeResponse, style: OutputStyle) -> Iterator[bytes]:
    match response:
        case rpc.RangeResponse():
            if style.count_only:
                yield str(response.count).encode()
            yield from pair_lines(response.kvs, style)
        case rpc.PutResponse():
            yield b"OK"
            if response.HasField("prev_kv"):
                yield from pair_lines([response.prev_kv], style)
        case rpc.DeleteRangeResponse():
            yield str(response.deleted).encode()
            yield from pair_lines(response.prev_kvs, style)


def _transaction(response: rpc.TxnResponse, style: OutputStyle) -> Iterator[bytes]:
    yield b"SUCCESS" if response.succeeded else b"FAILURE"
    for each in response.responses:
        yield b""
        match each.WhichOneof("response"):
            case "response_range":
                yield from _operation(each.response_range, style)
            case "response_put":
                yield from _operation(each.response_put, style)
            case "response_delete_range":
                yield from _operation(each.response_delete_range, style)
            case "response_txn":
                yield from _transaction(each.response_txn, style)


def pair_lines(pairs: Iterable[kv.KeyValue], style: OutputStyle) -> Iterator[bytes]:
    """Yields keys and values, on a line each. A value may have several lines."""
    if style.hex:
        parts = (
            [pair.value for pair in pairs] if style.values_only else [part for pair in pairs for part in (pair.key, pair.value)]
        )
        yield from go.each_hex_escaped(parts)
        return
    for pair in pairs:
        if not style.values_only:
            yield pair.key
        yield from pair.value.replace(b"\r\n", b"\n").split(b"\n") if style.at_terminal else [pair.value]


def _alarm(alarm: rpc.AlarmMember) -> str:
    """Formats an alarm in protobuf's text format, which omits zero values and ends each field with a blank."""
    member = f"memberID:{alarm.memberID} " if alarm.memberID else ""
    return f"{member}alarm:{rpc.AlarmType.Name(alarm.alarm)} " if alarm.alarm else member


def _healthy(item: EndpointHealth) -> str:
    return f"{item.endpoint} is healthy: successfully committed proposal: took = {go.duration(item.seconds)}"
