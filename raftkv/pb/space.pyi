from raftkv.pb import rpc as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MeasureSpaceRequest(_message.Message):
    __slots__ = ("key", "range_end", "cursor")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    cursor: bytes
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class SpaceEntry(_message.Message):
    __slots__ = ("name", "keys", "live_bytes", "old_versions", "old_bytes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OLD_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    OLD_BYTES_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    keys: int
    live_bytes: int
    old_versions: int
    old_bytes: int
    def __init__(self, name: _Optional[bytes] = ..., keys: _Optional[int] = ..., live_bytes: _Optional[int] = ..., old_versions: _Optional[int] = ..., old_bytes: _Optional[int] = ...) -> None: ...

class MeasureSpaceResponse(_message.Message):
    __slots__ = ("header", "entries", "cursor", "count")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[SpaceEntry]
    cursor: bytes
    count: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[SpaceEntry, _Mapping]]] = ..., cursor: _Optional[bytes] = ..., count: _Optional[int] = ...) -> None: ...
