"""Printable values: responses of the cluster, and results that commands compose."""

import sys
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from raftkv.pb import kv, rpc
from raftkv.pb.pool import is_repeated
from raftkv_cli.formats.narrow import dropped_note, fitting
from raftkv_cli.formats.terminal import visible


@dataclass(frozen=True, slots=True)
class EndpointStatus:
    """The status response of one endpoint."""

    endpoint: str
    status: rpc.StatusResponse


@dataclass(frozen=True, slots=True)
class EndpointHealth:
    """Result and duration of a linearizable read at an endpoint. Healthy if `error` is empty."""

    endpoint: str
    seconds: float
    error: str = ""
    cluster_id: int = 0


@dataclass(frozen=True, slots=True)
class StatusList:
    """The status of all endpoints that responded."""

    items: list[EndpointStatus]


@dataclass(frozen=True, slots=True)
class HealthList:
    """The health of all endpoints."""

    items: list[EndpointHealth]


@dataclass(frozen=True, slots=True)
class OutputStyle:
    """Options of the output formats."""

    hex: bool = False
    """Keys and values as \\x escapes (simple), member ids in hexadecimal (json)."""
    values_only: bool = False
    """simple: no keys."""
    count_only: bool = False
    """simple: only the number of keys."""
    width: int = sys.maxsize
    """Columns of the terminal; unlimited for pipes and files."""

    @property
    def at_terminal(self) -> bool:
        """Whether a person reads the output, and not a script."""
        return self.width != sys.maxsize

    def cells(self, rows: list[list[str]]) -> list[list[str]]:
        """Returns the cells as they are printed, so that they can be measured."""
        return [[visible(cell) for cell in row] for row in rows] if self.at_terminal else rows


class Printable(ABC):
    """A result with its own formatting, for results that only one command has."""

    message: Message
    """protobuf: the response."""

    @abstractmethod
    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        """simple: the lines."""

    @abstractmethod
    def fields(self) -> Iterator[Field]:
        """fields: names and values."""

    def value(self) -> object:
        """json: the value to serialize."""
        return message_value(self.message)

    def value_in_hex(self) -> object:
        """Json with --hex: the same, except for results with ids."""
        return self.value()


class Tabular(Printable):
    """A result that also supports the format table."""

    @abstractmethod
    def table(self) -> tuple[list[str], list[list[str]]]:
        """table: the names of the columns, and the rows."""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        names, rows = self.table()
        rows = style.cells(rows)
        widths = [max(map(len, column)) + 2 for column in zip(names, *rows, strict=True)]
        kept = fitting(names, rows, widths, style.width + 2)
        yield from columns([[row[at] for at in kept] for row in (names, *rows)])
        yield from (line.encode() for line in dropped_note(names, kept))


Field = tuple[str, int | str]
"""Name and value of a line in the format fields; two empty strings: an empty line."""

PairBatches = Iterable[Sequence[kv.KeyValue]]
"""The pairs of a range, in batches that are not empty."""

PrintableResponse = (
    rpc.PutResponse
    | rpc.RangeResponse
    | rpc.DeleteRangeResponse
    | rpc.TxnResponse
    | rpc.MemberListResponse
    | rpc.AlarmResponse
    | StatusList
    | HealthList
    | Printable
)


def columns(rows: list[list[str]]) -> Iterator[bytes]:
    """Yields a line with aligned cells for each row."""
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip().encode()


def member_row(member: rpc.Member) -> list[str]:
    """Returns the cells of a member for simple and table. A member without a name has not started."""
    state = "started" if member.name else "unstarted"
    learner = _boolean(member.isLearner)
    return [f"{member.ID:x}", state, member.name, ",".join(member.peerURLs), ",".join(member.clientURLs), learner]


def status_row(item: EndpointStatus, size: str) -> list[str]:
    """Returns the cells of an endpoint for simple and table. `size`: the formatted database size."""
    status = item.status
    leads = _boolean(status.leader == status.header.member_id)
    progress = [str(status.raftTerm), str(status.raftIndex), str(status.raftAppliedIndex)]
    identity = [item.endpoint, f"{status.header.member_id:x}", status.version]
    return [*identity, size, leads, _boolean(status.isLearner), *progress, ", ".join(status.errors)]


def _boolean(value: bool) -> str:  # noqa: FBT001 - the value to format
    return "true" if value else "false"


def header_fields(header: rpc.ResponseHeader) -> Iterator[Field]:
    """Yields the fields of a response header."""
    yield "ClusterID", header.cluster_id
    yield "MemberID", header.member_id
    yield "Revision", header.revision
    yield "RaftTerm", header.raft_term


def header_value(header: rpc.ResponseHeader) -> dict[str, int]:
    """Converts a response header for JSON, without zero values."""
    names = ("cluster_id", "member_id", "revision", "raft_term")
    return {name: value for name in names if (value := getattr(header, name))}


def message_value(message: Message) -> dict[str, Any]:
    """Converts a message. Fields keep their declared order; those of a oneof are in an object with its name, as in Go's structs."""
    result: dict[str, Any] = {}
    for name, oneof, field in _layout(message.DESCRIPTOR):
        if field.message_type is not None and not is_repeated(field) and not message.HasField(name):
            continue
        value = getattr(message, name)
        if oneof:
            if message.HasField(name):
                result[oneof] = {name: _single(field, value)}
        elif is_repeated(field):
            if value:
                result[name] = [_single(field, element) for element in value]
        elif value or field.message_type is not None:
            result[name] = _single(field, value)
    return result


@cache
def _layout(descriptor: Descriptor) -> list[tuple[str, str, FieldDescriptor]]:
    """Returns name, Go name of the oneof (or empty) and descriptor of each field."""
    return [
        (field.name, field.containing_oneof.name.title() if field.containing_oneof else "", field)
        for field in descriptor.fields
    ]


def _single(field: FieldDescriptor, value: Any) -> Any:
    if field.message_type is not None:
        return message_value(value)
    return b64encode(value).decode() if field.type == FieldDescriptor.TYPE_BYTES else value
