"""What the site has beyond the pages in this folder: the reference, made from the code, and the files that pages link to.

MkDocs calls the functions whose names begin with `on_` (https://www.mkdocs.org/user-guide/configuration/#hooks).
"""

import ast
import re
import runpy
import tempfile
from collections.abc import Iterator
from importlib import import_module, resources
from pathlib import Path

import click
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet
from grpc_tools import protoc
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from raftkv_cli.root import raftkv

ROOT = Path(__file__).parents[1]
LINKED = ("benchmarks", "deploy", "examples", "proto/raftkv")  # folders whose files pages point to
SERVICE, METHOD = 6, 2  # field numbers in FileDescriptorProto and ServiceDescriptorProto: the way to a comment
PYTHON_API = """# The Python API

The names on this page are public: the next release keeps each one, unless "Before you upgrade" in [its changelog](../changelog.md) names it.
The same holds for the messages and stubs in `raftkv.pb` that belong to the [gRPC services](services.md), `raftkv.pb.get_include()`, and the
command `-m raftkv.preloaded`.
**All other modules and names are internal**, and may change in any release.

The guides begin with [the Python client](../applications/client.md) and [PyTorch](../training/torchrun.md).
"""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds what is made: the reference, ARCHITECTURE.md and CHANGELOG.md as pages, examples and deployment files as they are."""
    pages = {
        "reference/cli.md": command_line(),
        "reference/python.md": python_api(),
        "reference/services.md": services(),
        "architecture.md": (ROOT / "ARCHITECTURE.md").read_text(),
        "changelog.md": (ROOT / "CHANGELOG.md").read_text(),
    }
    for folder in LINKED:
        for path in sorted((ROOT / folder).rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                pages[str(path.relative_to(ROOT))] = path.read_text()
    for name, text in pages.items():
        files.append(File.generated(config, name, content=text))
    return files


def on_page_markdown(markdown: str, *, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Pages point out of this folder and into it, so that their links work in the repository; on the site those files lie in it."""
    del config, files
    up = "../" * page.file.src_uri.count("/")
    for name in ("ARCHITECTURE.md", "CHANGELOG.md"):
        markdown = markdown.replace(f"]({up}../{name}", f"]({up}{name.lower()}")
    return markdown.replace(f"]({up}../", f"]({up}").replace(f"]({up}docs/", f"]({up}")


def command_line() -> str:
    """Every command's --help."""
    return "# The command line\n\n" + "\n".join(_commands(raftkv, click.Context(raftkv, info_name="raftkv"), depth=2))


def _commands(command: click.Command, context: click.Context, *, depth: int) -> Iterator[str]:
    yield f"{'#' * min(depth, 4)} `{context.command_path}`\n\n```text\n{command.get_help(context)}\n```\n"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            if below is not None and not below.hidden:
                yield from _commands(below, click.Context(below, info_name=name, parent=context), depth=depth + 1)


def python_api() -> str:
    """The names that the compatibility check protects, from their docstrings."""
    surface = runpy.run_path(str(ROOT / "tests/surface/surface.py"))
    modules = surface["MODULES"] | surface["INTEGRATIONS"]
    client = import_module("raftkv.client")
    parts = [PYTHON_API]
    for module in sorted(modules):
        parts.append(f"## `{module}`\n")
        for name in sorted(modules[module] or _exported(module), key=lambda name: name != "Client"):
            elsewhere = module != client.__name__ and module in surface["MODULES"] and name in client.__all__
            if elsewhere and getattr(import_module(module), name) is getattr(client, name):
                parts.append(f"`{name}` is [`raftkv.client.{name}`][raftkv.client.{name}].\n")
            else:
                parts.append(f"::: {module}.{name}\n    options: {{heading_level: 3, show_if_no_docstring: true}}\n")
    return "\n".join(parts)


def _exported(module: str) -> list[str]:
    """Reads `__all__` from the source, so that the site needs neither torch nor jax."""
    package, *below = module.split(".")
    path = Path(import_module(package).__path__[0], *below)
    source = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text()
    (names,) = re.findall(r"^__all__ = (\[.*?\])", source, flags=re.MULTILINE | re.DOTALL)
    return list(ast.literal_eval(names))


def services() -> str:
    """Every method of every service, with the comments of its .proto file and the fields of what it takes and gives."""
    files = _descriptors()
    messages = {f".{file.package}.{message.name}": message for file in files for message in file.message_type}
    parts = ["# gRPC services\n\nAll of them are on the client port. The same methods as JSON: [gateway](gateway.md).\n"]
    parts += [part for file in files for part in _services(file, messages)]
    return "\n".join(parts)


def _descriptors() -> list[FileDescriptorProto]:
    proto = ROOT / "proto"
    with tempfile.TemporaryDirectory() as scratch:
        into = Path(scratch) / "descriptors"
        well_known = resources.files("grpc_tools") / "_proto"
        sources = sorted(str(path.relative_to(proto)) for path in proto.rglob("*.proto"))
        arguments = ["protoc", f"-I{proto}", f"-I{well_known}", f"--descriptor_set_out={into}", "--include_source_info"]
        if protoc.main([*arguments, *sources]) != 0:
            raise SystemExit("protoc failed")
        return list(FileDescriptorSet.FromString(into.read_bytes()).file)


def _services(file: FileDescriptorProto, messages: dict[str, DescriptorProto]) -> Iterator[str]:
    comments = {
        tuple(place.path): re.sub(r"\s+", " ", place.leading_comments).strip() for place in file.source_code_info.location
    }
    for number, service in enumerate(file.service):
        yield f"## {file.package}.{service.name}\n\n{comments.get((SERVICE, number), '')}\n"
        for place, method in enumerate(service.method):
            way = f"{'stream ' * method.client_streaming}{_short(method.input_type)}"
            back = f"{'stream ' * method.server_streaming}{_short(method.output_type)}"
            yield f"### {service.name}.{method.name}\n\n`{way}` → `{back}`\n"
            yield comments.get((SERVICE, number, METHOD, place), "") + "\n"
            yield from (_fields(messages[name]) for name in (method.input_type, method.output_type) if name in messages)


def _fields(message: DescriptorProto) -> str:
    rows = [f"| {field.number} | `{field.name}` | {_type(field)} |" for field in message.field]
    return "\n".join([f"`{message.name}`\n", "| | field | type |", "|---|---|---|", *rows, ""]) if rows else ""


def _type(field: FieldDescriptorProto) -> str:
    plain = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    name = _short(field.type_name) if field.type_name else plain
    return f"{'repeated ' * (field.label == FieldDescriptorProto.LABEL_REPEATED)}{name}"


def _short(name: str) -> str:
    return name.rpartition(".")[2]
