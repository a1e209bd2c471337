"""Only the module of a part changes its fields, so that module alone keeps its invariants."""

import ast
from pathlib import Path

import pytest

from raftkv import server
from raftkv.pb.rendezvous import JobSettings
from raftkv.server.state.jobs import Job
from raftkv.server.state.jobs.part import Effects, Part

SERVER = Path(server.__file__).parent
PARTS = {name: part for name, part in vars(Job("job", Effects(None), JobSettings())).items() if isinstance(part, Part)}
OWNERS = {name: type(part).__module__.rpartition(".")[2] for name, part in PARTS.items()}
OWNERS |= {"job": "job", "member": "nodes", "known": "nodes", "world": "rounds", "handover": "handovers"}
"""The module that may change an object, by the name under which the source knows it."""
MUTATORS = {"add", "append", "clear", "discard", "extend", "pop", "remove", "setdefault", "update"}


def changed_fields(node):
    """Yields the attributes that a statement assigns to, or whose containers it changes."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in MUTATORS:
        node = node.func.value
        if isinstance(node, ast.Attribute) and node.attr.lstrip("_") in PARTS:  # a method of that part
            return
    elif not isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
        return
    while isinstance(node, ast.Subscript):
        node = node.value
    if isinstance(node, ast.Attribute):
        yield node


def foreign_changes(source, module):
    for node in ast.walk(ast.parse(source)):
        for field in changed_fields(node):
            names = [name.lstrip("_") for name in ast.unparse(field.value).split(".")]
            owners = [OWNERS[name] for name in names if name in OWNERS]
            if owners and owners[-1] != module and OWNERS.get(names[0]) != module:
                yield f"{module}.py:{field.lineno}: {ast.unparse(field)}"


def test_no_module_changes_the_fields_of_another_part():
    sources = {path: path.read_text() for path in SERVER.rglob("*.py")}
    users = {path: source for path, source in sources.items() if "state.jobs" in source}
    assert len(users) > 30
    assert [each for path, source in users.items() for each in foreign_changes(source, path.stem)] == []


@pytest.mark.parametrize(
    "line",
    [
        "job.rounds.paused = True",
        "job.stop = None",
        "del self._nodes.ready[node]",
        "nodes.awaited.pop(node)",
        "member.since += 1",
    ],
)
def test_the_check_notices_a_change_from_outside(line):
    assert list(foreign_changes(line, "state_machine"))
