"""Prints, as JSON, the public interface of the raftkv on the module path, which may be a released one.

Each item has facts. A later version must keep all of them, and add none that begins with "requires". A fact maps to the part that
it is about, such as `(timeout)` or ` --ttl`: the item's name with this suffix is what the changelog calls a break of that fact.
Python's objects are inspected at run time, because the methods of the blocking classes do not exist in the source.
"""

import importlib
import inspect
import json
import pkgutil
import sys
from enum import Enum
from importlib.util import find_spec

import click
from google.protobuf.descriptor_pb2 import FileDescriptorProto

import raftkv.pb
from raftkv_chaos.command import cli as chaos_command
from raftkv_cli.root import raftkv as raftkv_command
from raftkv_jepsen.command import cli as jepsen_command

MODULES = {
    "raftkv": None,
    "raftkv.client": None,
    "raftkv.client.blocking_recipes": ["BlockingLeadership"],
    "raftkv.client.jobs.relay": ["Relay"],
    "raftkv.embed": None,
    "raftkv.errors": None,
    "raftkv.preflight": None,
    "raftkv.recipes.election": ["Leadership"],
    "raftkv.recipes.held": ["Held", "Token"],
    "raftkv.tcpstore": None,
    "raftkv.testing": None,
    "raftkv.torchft": None,
    "raftkv_chaos.sim.run": ["run_seed"],
    "raftkv_jepsen.history": ["Operation"],
    "raftkv_jepsen.linearizability": None,
    "raftkv_jepsen.models": None,
    "raftkv_jepsen.testing": None,
}
"""The public modules and their names. None: `__all__`."""
INTEGRATIONS = {
    "raftkv.jax": None,
    "raftkv.torch": None,
    "raftkv.torch.checkpoint": None,
    "raftkv.torch.lightning": ["attach", "RaftkvCallback", "RaftkvEnvironment"],
    "raftkv.torch.transformers": ["attach", "RaftkvCallback"],
    "raftkv.torch.worlds": None,
}
"""The same for the modules that import torch or jax, which are read from their source. docs/hooks.py makes the reference from both."""


def public_items():
    modules = [importlib.import_module(name) for name in MODULES if find_spec(name)]
    return {
        f"{each.__name__}.{name}": getattr(each, name) for each in modules for name in MODULES[each.__name__] or each.__all__
    }


def class_paths():
    """As pickles name them, by public name. Protobuf's messages have no module."""
    classes = {path: each for path, each in public_items().items() if inspect.isclass(each) and each.__module__}
    return {path: (each.__module__, each.__qualname__) for path, each in classes.items()}


def python():
    items = public_items()
    for path, item in items.items():
        facts = dict(signature(item))
        if inspect.isclass(item):
            bases = [name for name, other in items.items() if any(other is base for base in item.__mro__)]
            bases += [base.__name__ for base in item.__mro__ if base.__module__ == "builtins"]
            facts |= {f"is a {base}": f"({base})" for base in bases}
            for name in {*dir(item), *getattr(item, "__dataclass_fields__", ())}:
                if not name.startswith("_") or name in {"__enter__", "__aenter__", "__iter__", "__aiter__", "__call__"}:
                    yield f"{path}.{name}", dict(signature(getattr(item, name, None), method=True))
        yield path, facts


def signature(item, *, method=False):
    if isinstance(item, Enum):
        yield f"value {item.value!r}", ".value"
    try:
        parameters = list(inspect.signature(item).parameters.values())
    except TypeError, ValueError:  # not callable, or implemented in C
        return
    yield "callable", "()"
    if method and parameters and parameters[0].name == "self":
        del parameters[0]
    for position, each in enumerate(parameters):
        part = f"({each.name})"
        if each.kind in {each.VAR_POSITIONAL, each.VAR_KEYWORD}:
            yield each.kind.description, part
            continue
        name = f"#{position}" if each.kind is each.POSITIONAL_ONLY else each.name
        yield f"takes {name}", part
        if each.kind is each.POSITIONAL_OR_KEYWORD:
            yield f"takes {name} at {position}", part
        if each.default is each.empty:
            yield f"requires {name}", part
        elif isinstance(each.default, int | float | str | bytes):
            yield f"default {name}={each.default!r}", part


def protos():
    for module in pkgutil.iter_modules(raftkv.pb.__path__, "raftkv.pb."):
        if not module.name.endswith("_grpc") and (file := getattr(importlib.import_module(module.name), "DESCRIPTOR", None)):
            described = FileDescriptorProto.FromString(file.serialized_pb)
            yield from _types(module.name, described.message_type, described.enum_type)
            for service in described.service:
                for method in service.method:
                    yield f"{file.package}.{service.name}/{method.name}", {" ".join(str(method).split()): "()"}


def _types(scope, messages, enums):
    for enum in enums:
        yield f"{scope}.{enum.name}", {f"{value.name}={value.number}": f".{value.name}" for value in enum.value}
    for message in messages:
        path = f"{scope}.{message.name}"
        yield path, {_field(each): f".{each.name}" for each in message.field}
        yield from _types(path, message.nested_type, message.enum_type)


def _field(field):
    return f"{field.name}={field.number} label {field.label} type {field.type_name or field.type}"


def commands(command, path):
    context = click.Context(command)
    yield path, dict(_parameters(command.get_params(context)))
    if isinstance(command, click.Group):
        for name in {*command.list_commands(context), *command.commands}:
            yield from commands(command.get_command(context, name), f"{path} {name}")


def _parameters(parameters):
    arguments = [each for each in parameters if isinstance(each, click.Argument)]
    for each in parameters:
        if each in arguments:
            parts = {f"argument {arguments.index(each)}": f" {each.human_readable_name}"}
        else:
            parts = {flag: f" {flag}" for flag in (*each.opts, *each.secondary_opts)}
        yield from parts.items()
        for choice in getattr(each.type, "choices", ()):
            yield from ((f"{name}={choice}", f"{part}={choice}") for name, part in parts.items())
        for variable in [each.envvar] if isinstance(each.envvar, str) else each.envvar or ():
            yield variable, f" ${variable}"
        if each.required:
            first = next(iter(parts))
            yield f"requires {first}", parts[first]


if __name__ == "__main__":
    programs = {"raftkv": raftkv_command, "raftkv-chaos": chaos_command, "raftkv-jepsen": jepsen_command}
    lines = [item for name, command in programs.items() for item in commands(command, name)]
    json.dump({"file": raftkv.__file__, "items": dict([*python(), *protos(), *lines]), "classes": class_paths()}, sys.stdout)
