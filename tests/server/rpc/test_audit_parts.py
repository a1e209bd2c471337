"""The audit file under rotation and errors, and the fields of all requests."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import election, lock, quota, rendezvous, rpc, torchft, update
from raftkv.pb.pool import is_repeated
from raftkv.server.rpc.access_rules import ACCESS_RULES
from raftkv.server.rpc.audit.facts import target_of
from raftkv.server.rpc.audit.file import AuditFile
from raftkv.server.rpc.audit.interceptor import ADMINISTRATIVE, SOMETIMES_NOTABLE, WRITES
from raftkv.server.rpc.audit.log import action_of


def wait_until(reached: Callable[[], object]) -> None:
    for _ in range(3000):
        if reached():
            return
        time.sleep(0.01)
    pytest.fail("timed out")


@pytest.mark.parametrize("mode", ["rename", "rename and create", "copytruncate"])
def test_lines_follow_a_rotation_without_a_signal(tmp_path: Path, mode: str) -> None:
    path, old = tmp_path / "audit", tmp_path / "audit.1"
    with closing(AuditFile(path, str)) as file:
        file.append("before\n")
        wait_until(path.read_text)
        if mode == "copytruncate":
            path.copy(old)
            os.truncate(path, 0)
        else:
            path.rename(old)
        if mode == "rename and create":
            path.touch()
        file.append("after\n")
    assert (old.read_text(), path.read_text(), file.dropped) == ("before\n", "after\n", 0)


def test_lines_that_a_full_disk_loses_are_counted_and_mentioned_later(tmp_path: Path) -> None:
    path = tmp_path / "audit"
    path.symlink_to("/dev/full")
    with closing(AuditFile(path, lambda lines: f"{lines} dropped\n")) as file:
        file.append("one\n")
        file.append("two\n")
        wait_until(lambda: file.dropped == 2)
        path.unlink()
        file.append("three\n")
    assert path.read_text() == "three\n2 dropped\n"


def filled(message: Any, depth: int = 0) -> Any:
    """Sets each text to the name of its field."""
    for field in message.DESCRIPTOR.fields:
        part = getattr(message, field.name)
        if field.message_type is None:
            value = {field.TYPE_STRING: field.name, field.TYPE_BYTES: field.name.encode()}.get(field.type, 1)
            part.append(value) if is_repeated(field) else setattr(message, field.name, value)
        elif depth < 3 and not field.message_type.GetOptions().map_entry:
            filled(part.add() if is_repeated(field) else part, depth + 1)
    return message


def requests() -> Iterator[Any]:
    for module in (election, lock, quota, rendezvous, rpc, torchft, update):
        for service in module.DESCRIPTOR.services_by_name.values():
            yield from (getattr(module, method.input_type.name) for method in service.methods)


def test_no_request_yields_a_value_or_a_password() -> None:
    for kind in requests():
        target_of(kind())
        texts = {fact for fact in target_of(filled(kind())).values() if isinstance(fact, str)}
        assert not texts & {"value", "expected", "password", "hashedPassword", "token", "reason"}, kind


def test_each_audited_action_is_a_method() -> None:
    assert set(map(action_of, ACCESS_RULES)) >= ADMINISTRATIVE | SOMETIMES_NOTABLE | WRITES
