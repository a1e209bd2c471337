from raftkv.pb import rpc as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ListClientsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListClientsResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[MemberClients]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[MemberClients, _Mapping]]] = ...) -> None: ...

class MemberClients(_message.Message):
    __slots__ = ("id", "name", "error", "clients")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    error: str
    clients: _containers.RepeatedCompositeFieldContainer[ClientStatus]
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., error: _Optional[str] = ..., clients: _Optional[_Iterable[_Union[ClientStatus, _Mapping]]] = ...) -> None: ...

class ClientStatus(_message.Message):
    __slots__ = ("address", "user", "protocol", "age_ms", "requests", "watches", "leases", "lease_ids")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    LEASE_IDS_FIELD_NUMBER: _ClassVar[int]
    address: str
    user: str
    protocol: str
    age_ms: int
    requests: int
    watches: int
    leases: int
    lease_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, address: _Optional[str] = ..., user: _Optional[str] = ..., protocol: _Optional[str] = ..., age_ms: _Optional[int] = ..., requests: _Optional[int] = ..., watches: _Optional[int] = ..., leases: _Optional[int] = ..., lease_ids: _Optional[_Iterable[int]] = ...) -> None: ...
