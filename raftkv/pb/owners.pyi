from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class KeyOwner(_message.Message):
    __slots__ = ("key", "host", "pid", "program", "holds", "age_ms", "stopping_for")
    KEY_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    STOPPING_FOR_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    host: str
    pid: int
    program: str
    holds: bool
    age_ms: int
    stopping_for: str
    def __init__(self, key: _Optional[bytes] = ..., host: _Optional[str] = ..., pid: _Optional[int] = ..., program: _Optional[str] = ..., holds: _Optional[bool] = ..., age_ms: _Optional[int] = ..., stopping_for: _Optional[str] = ...) -> None: ...

class KeyOwners(_message.Message):
    __slots__ = ("owners",)
    OWNERS_FIELD_NUMBER: _ClassVar[int]
    owners: _containers.RepeatedCompositeFieldContainer[KeyOwner]
    def __init__(self, owners: _Optional[_Iterable[_Union[KeyOwner, _Mapping]]] = ...) -> None: ...

class ReportOwnersResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FindOwnersRequest(_message.Message):
    __slots__ = ("keys",)
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ...) -> None: ...
