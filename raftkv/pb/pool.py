"""The descriptor pool of raftkv's messages.

It is not protobuf's default pool: there, two libraries that both carry etcd's messages cannot be loaded into one
process (`TypeError: duplicate file name`), and a training job may well hold another etcd client.
"""

from typing import Any

from google.protobuf.descriptor import FieldDescriptor, FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

POOL = DescriptorPool()
CLASS_NAMES = {"raftkv.v1.Standing": "JobStatus"}
"""Messages whose class has another name. They keep theirs on the wire, for code that was generated from the .proto files, and as an alias."""


def load(serialized_file: bytes, namespace: dict[str, Any]) -> FileDescriptor:
    """Adds a file to the pool and its messages and enums to `namespace`, as protoc's own modules would."""
    POOL.AddSerializedFile(serialized_file)
    name = _file_name(serialized_file)
    file: FileDescriptor = POOL.FindFileByName(name)
    for message in file.message_types_by_name.values():
        kind = namespace[message.name] = GetMessageClass(message)
        if class_name := CLASS_NAMES.get(message.full_name):
            kind.__name__ = kind.__qualname__ = class_name
            namespace[class_name] = kind
    for enum in file.enum_types_by_name.values():
        namespace[enum.name] = EnumTypeWrapper(enum)
        namespace.update({value.name: value.number for value in enum.values})
    return file


def is_repeated(field: FieldDescriptor) -> bool:
    """Works with all supported versions of protobuf: 5 has no `field.is_repeated`, and 7 no `field.label`."""
    return isinstance(field.default_value, list)


def _file_name(serialized_file: bytes) -> str:
    """FileDescriptorProto.name is field 1 and comes first: tag, length, text."""
    length = serialized_file[1]
    return serialized_file[2 : 2 + length].decode()
