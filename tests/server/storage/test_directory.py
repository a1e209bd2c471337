"""The data directory, before anything is in it."""

import os
from pathlib import Path

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage.data_dir import create_data_dir


def test_the_data_of_etcd_is_refused(tmp_path: Path) -> None:
    (tmp_path / "member" / "wal").mkdir(parents=True)
    with pytest.raises(StorageError, match="holds data of etcd"):
        create_data_dir(tmp_path)


def test_a_directory_of_another_user_is_named_with_its_owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **_options: object) -> None:
        raise PermissionError

    tmp_path.chmod(0o755)
    monkeypatch.setattr(os, "geteuid", lambda: 4242)
    monkeypatch.setattr(os, "access", lambda *_, **_options: False)
    monkeypatch.setattr(Path, "mkdir", refuse)
    with pytest.raises(StorageError, match=f"it belongs to .*, and this process runs as 4242: sudo chown -R 4242 {tmp_path}"):
        create_data_dir(tmp_path)
    with pytest.raises(StorageError, match=f"4242 may not create it: sudo install -d -o 4242 {tmp_path}/new"):
        create_data_dir(tmp_path / "new")
