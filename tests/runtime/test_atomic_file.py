import os

import pytest

from raftkv._runtime.atomic_file import replace_file


def test_writers_that_overlap_use_different_temporary_files(tmp_path, monkeypatch):
    def overlap(_):
        monkeypatch.undo()
        replace_file(tmp_path / "file", b"second")

    monkeypatch.setattr(os, "fsync", overlap)
    replace_file(tmp_path / "file", b"first", mode=0o600)
    assert [(each.read_bytes(), each.stat().st_mode & 0o777) for each in tmp_path.iterdir()] == [(b"first", 0o600)]


def test_a_failed_sync_leaves_only_the_old_file(tmp_path, monkeypatch):
    replace_file(tmp_path / "file", b"old")
    monkeypatch.setattr(os, "fsync", lambda _: os.close(-1))
    with pytest.raises(OSError):
        replace_file(tmp_path / "file", b"new")
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"old"]


def test_the_only_writer_reuses_the_temporary_file_of_a_killed_one(tmp_path):
    (tmp_path / "file.new").write_bytes(b"unfinished")
    replace_file(tmp_path / "file", b"new", only_writer=True)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"new"]
