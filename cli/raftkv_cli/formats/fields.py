"""`-w fields`: a line `"Name" : value` for each field. Strings are quoted as in Go."""

from collections.abc import Iterable, Iterator

from raftkv.pb import kv, rpc
from raftkv_cli.formats import go
from raftkv_cli.formats.printable import (
    EndpointHealth,
    EndpointStatus,
    Field,
    HealthList,
    OutputStyle,
    PairBatches,
    Printable,
    PrintableResponse,
    StatusList,
    header_fields,
)
from raftkv_cli.formats.terminal import visible

_END: Field = ("", "")
"""Printed as an empty line."""


def render(response: PrintableResponse, style: OutputStyle) -> bytes:
    """Formats a response. An empty line follows each element of a list of members, alarms or endpoints."""
    return _text(_fields(response), style)


def render_range(summary: rpc.RangeResponse, batches: PairBatches, style: OutputStyle) -> Iterator[bytes]:
    """Formats a range in pieces."""
    yield _text(header_fields(summary.header), style)
    for pairs in batches:
        yield _text(pair_fields(pairs, ""), style)
    yield _text(_range_end(summary), style)


def _range_end(response: rpc.RangeResponse) -> Iterator[Field]:
    yield "More", _boolean(response.more)
    yield "Count", response.count


def _text(fields: Iterable[Field], style: OutputStyle) -> bytes:
    lines = (f'"{name}" : {value}' if name else "" for name, value in fields)
    return "".join(f"{visible(line) if style.at_terminal else line}\n" for line in lines).encode("utf-8", "surrogateescape")


def _fields(response: PrintableResponse) -> Iterator[Field]:
    match response:
        case rpc.TxnResponse():
            yield from _transaction(response)
        case rpc.RangeResponse() | rpc.PutResponse() | rpc.DeleteRangeResponse():
            yield from _operation(response)
        case Printable():
            yield from response.fields()
        case _:
            yield from _list(response)


def _list(response: rpc.MemberListResponse | rpc.AlarmResponse | StatusList | HealthList) -> Iterator[Field]:
    match response:
        case rpc.MemberListResponse():
            yield from header_fields(response.header)
            elements = map(_member, response.members)
        case rpc.AlarmResponse():
            if response.HasField("header"):
                yield from header_fields(response.header)
            elements = map(_alarm, response.alarms)
        case StatusList():
            elements = map(_status, response.items)
        case HealthList():
            elements = map(_health, response.items)
    for element in elements:
        yield from element
        yield _END


def _operation(response: rpc.RangeResponse | rpc.PutResponse | rpc.DeleteRangeResponse) -> Iterator[Field]:
    yield from header_fields(response.header)
    match response:
        case rpc.RangeResponse():
            yield from pair_fields(response.kvs, "")
            yield from _range_end(response)
        case rpc.PutResponse():
            if response.HasField("prev_kv"):
                yield from pair_fields([response.prev_kv], "Prev")
        case rpc.DeleteRangeResponse():
            yield "Deleted", response.deleted
            yield from pair_fields(response.prev_kvs, "Prev")


def _transaction(response: rpc.TxnResponse) -> Iterator[Field]:
    yield from header_fields(response.header)
    yield "Succeeded", _boolean(response.succeeded)
    for each in response.responses:
        match each.WhichOneof("response"):
            case "response_range":
                yield from _operation(each.response_range)
            case "response_put":
                yield from _operation(each.response_put)
            case "response_delete_range":
                yield from _operation(each.response_delete_range)
            case "response_txn":
                yield from _transaction(each.response_txn)


def pair_fields(pairs: Iterable[kv.KeyValue], prefix: str) -> Iterator[Field]:
    """Yields the fields of key-value pairs. `prefix` marks previous pairs."""
    for pair in pairs:
        yield f"{prefix}Key", go.quote(pair.key)
        yield f"{prefix}CreateRevision", pair.create_revision
        yield f"{prefix}ModRevision", pair.mod_revision
        yield f"{prefix}Version", pair.version
        yield f"{prefix}Value", go.quote(pair.value)
        yield f"{prefix}Lease", pair.lease


def _member(member: rpc.Member) -> Iterator[Field]:
    yield "ID", member.ID
    yield "Name", go.quote(member.name)
    yield from (("PeerURL", go.quote(url)) for url in member.peerURLs)
    yield from (("ClientURL", go.quote(url)) for url in member.clientURLs)
    yield "IsLearner", _boolean(member.isLearner)


def _alarm(alarm: rpc.AlarmMember) -> Iterator[Field]:
    yield "MemberID", alarm.memberID
    yield "AlarmType", rpc.AlarmType.Name(alarm.alarm)


def _status(item: EndpointStatus) -> Iterator[Field]:
    status = item.status
    yield from header_fields(status.header)
    yield "Version", go.quote(status.version)
    yield "DBSize", status.dbSize
    yield "Leader", status.leader
    yield "IsLearner", _boolean(status.isLearner)
    yield "RaftIndex", status.raftIndex
    yield "RaftTerm", status.raftTerm
    yield "RaftAppliedIndex", status.raftAppliedIndex
    yield "Errors", f"[{' '.join(status.errors)}]"
    yield "Endpoint", go.quote(item.endpoint)


def _health(item: EndpointHealth) -> Iterator[Field]:
    yield "Endpoint", go.quote(item.endpoint)
    yield "Health", _boolean(not item.error)
    yield "Took", go.duration(item.seconds)
    yield "Error", item.error


def _boolean(value: bool) -> str:  # noqa: FBT001 - the value to format
    return "true" if value else "false"
