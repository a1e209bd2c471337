"""`-w json`: protobuf field names, 64-bit integers as numbers, bytes in base64, no zero values."""

from binascii import b2a_base64
from collections.abc import Iterator
from typing import Any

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
    message_value,
)


def render(response: PrintableResponse, style: OutputStyle) -> bytes:
    """Formats a response as one line."""
    return go.dump_json(_value(response, style)).encode() + b"\n"


def render_range(summary: rpc.RangeResponse, batches: PairBatches, style: OutputStyle) -> Iterator[bytes]:
    """Formats a range in pieces."""
    head, end_of_header, tail = render(summary, style).partition(b"}")
    yield head + end_of_header
    opening = b',"kvs":['
    for pairs in batches:
        yield opening + b",".join(map(_pair, pairs))
        opening = b","
    yield b"]" + tail if opening == b"," else tail


def _pair(pair: kv.KeyValue) -> bytes:
    """Equals the JSON of `message_value`, in a fraction of the time. A stored pair has a key, both revisions and a version."""
    value, lease = pair.value, pair.lease
    return b'{"key":"%b","create_revision":%d,"mod_revision":%d,"version":%d%b%b}' % (
        b2a_base64(pair.key, newline=False),
        pair.create_revision,
        pair.mod_revision,
        pair.version,
        b',"value":"%b"' % b2a_base64(value, newline=False) if value else b"",
        b',"lease":%d' % lease if lease else b"",
    )


def _value(response: PrintableResponse, style: OutputStyle) -> object:
    match response:
        case StatusList():
            return [{"Endpoint": item.endpoint, "Status": message_value(item.status)} for item in response.items]
        case HealthList():
            return [_health(item) for item in response.items]
        case Printable():
            return response.value_in_hex() if style.hex else response.value()
        case rpc.MemberListResponse() if style.hex:
            return _members_in_hex(response)
        case _:
            return message_value(response)


def _health(item: EndpointHealth) -> dict[str, Any]:
    health = {"endpoint": item.endpoint, "health": not item.error, "took": go.duration(item.seconds)}
    return health | {"error": item.error} if item.error else health


def _members_in_hex(response: rpc.MemberListResponse) -> dict[str, Any]:
    """Formats ids in hexadecimal. As in etcdctl, this form has the key clientURLS, all fields of a member, and no learner flag."""
    ids = {"cluster_id": f"{response.header.cluster_id:x}", "member_id": f"{response.header.member_id:x}"}
    members = [
        {
            "ID": f"{member.ID:x}",
            "name": member.name,
            "peerURLs": list(member.peerURLs) or None,
            "clientURLS": list(member.clientURLs) or None,
        }
        for member in response.members
    ]
    return {"header": ids | message_value(response.header) | ids, "members": members}
