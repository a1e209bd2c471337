"""Makes raftkv/pb from the .proto files beside this script: `python proto/generate.py [OUTPUT_FOLDER]`.

protoc's own Python output registers in the default descriptor pool, where it collides with every other etcd client in the
process, and refuses runtimes older than itself. So only protoc's descriptors and type stubs are used; raftkv/pb/pool.py
makes the classes, in a pool of our own. For the same reason the stubs for grpcio (`*_grpc.py`) are written here.
"""

import re
import sys
import tempfile
from importlib import resources
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet, ServiceDescriptorProto
from grpc_tools import protoc

from raftkv.pb.pool import CLASS_NAMES

PROTO = Path(__file__).resolve().parent
STUB_IMPORT = re.compile(r"^from \w+ import (\w+)_pb2 as (_\w+)$", re.MULTILINE)
BYTES_PER_LINE = 48
STUB_SUFFIXES = {"grpc": "Stub", "grpc.aio": "AsyncStub"}


def module_name(proto_file: str) -> str:
    """`etcd/rpc.proto` -> `rpc`, a module of raftkv.pb."""
    return Path(proto_file).stem


def compile_protos(into: Path) -> FileDescriptorSet:
    """Runs protoc over every file: stubs into `into`, descriptors as the answer (dependencies first)."""
    sources = sorted(str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto"))
    well_known = str(resources.files("grpc_tools") / "_proto")
    descriptors = into / "all.descriptors"
    arguments = ["protoc", f"-I{PROTO}", f"-I{well_known}", f"--pyi_out={into}", f"--descriptor_set_out={descriptors}"]
    if protoc.main([*arguments, *sources]) != 0:
        sys.exit("protoc failed")
    return FileDescriptorSet.FromString(descriptors.read_bytes())


def code(file: FileDescriptorProto) -> str:
    """The module of one file: its serialized descriptor, loaded into our pool."""
    data = file.SerializeToString()
    lines = [f"    {data[i : i + BYTES_PER_LINE]!r}" for i in range(0, len(data), BYTES_PER_LINE)]
    needs = sorted(module_name(name) for name in file.dependency)
    imports = f"from raftkv.pb import {', '.join(needs)}\n" if needs else ""
    return (
        f'"""Generated from proto/{file.name} by proto/generate.py. Do not edit."""\n\n'
        f"{imports}from raftkv.pb.pool import load\n\n"
        "DESCRIPTOR = load(\n" + "\n".join(lines) + ",\n    globals(),\n)\n"
    )


def stub(text: str) -> str:
    """Protoc's stub, importing its neighbours from raftkv.pb, with the names that the pool gives to classes."""
    for message, class_name in CLASS_NAMES.items():
        alias = message.rpartition(".")[2]
        if f"\nclass {alias}(" in text:
            text = re.sub(rf"\b{alias}\b", class_name, text) + f"\n{alias} = {class_name}\n"
    return STUB_IMPORT.sub(r"from raftkv.pb import \1 as \2", text)


def grpc_code(file: FileDescriptorProto, classes: dict[str, str]) -> str:
    """The module with grpcio's stubs of a file's services. `classes`: `.etcdserverpb.PutRequest` -> `rpc.PutRequest`."""
    methods = [method for service in file.service for method in service.method]
    needs = {classes[name].partition(".")[0] for method in methods for name in (method.input_type, method.output_type)}
    head = (
        f'"""Stubs for grpcio. Generated from proto/{file.name} by proto/generate.py. Do not edit."""\n\n'
        "from __future__ import annotations\n\nimport grpc\nimport grpc.aio\n\n"
        f"from raftkv.pb import {', '.join(sorted(needs))}\n"
    )
    stubs = [grpc_stub(file.package, service, classes, api) for service in file.service for api in STUB_SUFFIXES]
    return "\n\n".join([head, *stubs])


def grpc_stub(package: str, service: ServiceDescriptorProto, classes: dict[str, str], api: str) -> str:
    """The stub of one service, for the channels of the module `api`."""
    text = (
        f"class {service.name}{STUB_SUFFIXES[api]}:\n"
        f'    """The service {package}.{service.name}."""\n\n'
        f"    def __init__(self, channel: {api}.Channel) -> None:\n"
    )
    for method in service.method:
        sends, receives = ("stream" if many else "unary" for many in (method.client_streaming, method.server_streaming))
        request, response = classes[method.input_type], classes[method.output_type]
        hint = f"{api}.{sends.title()}{receives.title()}MultiCallable[{request}, {response}]"
        text += (
            f"        self.{method.name}: {hint} = channel.{sends}_{receives}(\n"
            f'            "/{package}.{service.name}/{method.name}", {request}.SerializeToString, {response}.FromString\n'
            "        )\n"
        )
    return text


def main(output: Path) -> None:
    """Writes one module and one type stub for each .proto file, and a module for grpcio if it has services."""
    with tempfile.TemporaryDirectory() as scratch:
        classes: dict[str, str] = {}
        for file in compile_protos(Path(scratch)).file:
            name = module_name(file.name)
            classes |= {f".{file.package}.{message.name}": f"{name}.{message.name}" for message in file.message_type}
            if file.service:
                (output / f"{name}_grpc.py").write_text(grpc_code(file, classes))
            (output / f"{name}.py").write_text(code(file))
            pyi = Path(scratch) / file.name.replace(".proto", "_pb2.pyi")
            (output / f"{name}.pyi").write_text(stub(pyi.read_text()))


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else PROTO.parent / "raftkv" / "pb")
