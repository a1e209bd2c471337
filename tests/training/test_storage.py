"""Files that come and go, file systems without rename, and fsspec's read-ahead."""

import errno
import io
import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from fsspec.spec import AbstractBufferedFile

from raftkv.training import manifest, storage
from raftkv.training.fence import Fence
from raftkv.training.manifest import Manifest

TRANSIENT = [
    "model.pt.sagemaker-uploading",
    "model.pt.sagemaker-uploaded",
    ".nfs000000000123abcd00000001",
    "part/.fuse_hidden0000000200000001",
    "model.pt.5f3a09bc.partial",
    f"raftkv-rank-1.pt.{'0' * 32}.tmp",
]
OPTIONS = "--allow-overwrite and --allow-delete"


def saved_with(folder, name):
    (folder / "part").mkdir()
    for each in ("model.pt", name):
        (folder / each).write_text("content")
    return Manifest(str(folder), 1, files=manifest.summarize(str(folder)))


@pytest.mark.parametrize("name", TRANSIENT)
def test_a_transient_file_is_no_part_of_a_checkpoint_even_if_its_manifest_lists_it(tmp_path, name):
    saved = saved_with(tmp_path, name)
    (tmp_path / name).unlink()
    assert [*saved.files] == ["model.pt"]
    assert not replace(saved, files=saved.files | {name: "0 00000000"}).damage()


@pytest.mark.parametrize("name", [".metadata", "model.partial", "model.tmp", "model.nfs", "a.sagemaker-uploaded.pt"])
def test_a_file_with_a_similar_name_is_checked(tmp_path, name):
    saved = saved_with(tmp_path, name)
    (tmp_path / name).unlink()
    assert saved.damage() == f"{name} is missing"


# --- writes


@pytest.fixture
def fail(monkeypatch):
    """Lets a method of Path fail."""
    monkeypatch.setattr(storage, "_in_place_devices", set())
    monkeypatch.setattr(storage, "_OVERWRITE_RETRY_DELAYS_S", (0, 0))

    def patch(method, number, when=lambda *_: True):
        original = getattr(Path, method)

        def failing(*args, **options):
            if when(*args):
                raise OSError(number, os.strerror(number))
            return original(*args, **options)

        monkeypatch.setattr(Path, method, failing)

    return patch


@pytest.fixture
def target(tmp_path):
    (tmp_path / "file").write_bytes(b"older")
    return tmp_path / "file"


def overwrites(path, mode="r"):
    return mode == "wb" and path.exists()


def contents(folder):
    return [each.read_bytes() for each in sorted(folder.iterdir())]


@pytest.mark.parametrize(("number", "seen"), [(0, b"older"), (errno.ENOSYS, b"new"), (errno.EOPNOTSUPP, b"new")])
def test_a_file_is_written_in_place_only_without_rename(target, fail, number, seen):
    fail("replace", number, lambda *_: number)
    with target.open("rb") as reader:
        storage.write_file(str(target), b"new")
        assert reader.read() == seen
    assert contents(target.parent) == [b"new"]


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC, errno.EACCES, errno.EPERM, errno.ESTALE, errno.EINVAL])
def test_any_other_failure_of_a_rename_keeps_the_old_file(target, fail, number):
    fail("replace", number)
    with pytest.raises(OSError, match=os.strerror(number)):
        storage.write_file(str(target), b"new")
    assert contents(target.parent) == [b"older"]


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.EEXIST])
@pytest.mark.parametrize("deletes", [True, False])
def test_a_rejected_overwrite_keeps_the_file_and_names_the_mount_options(target, fail, number, deletes):
    fail("replace", number)
    fail("open", errno.EPERM, overwrites)
    fail("unlink", errno.EPERM, lambda _: not deletes)
    with pytest.raises(OSError, match=OPTIONS):
        storage.write_file(str(target), b"new")
    assert target.read_bytes() == b"older"


def test_an_overwrite_is_retried_while_the_file_has_a_reader(target, fail):
    has_reader = iter([True, False])
    fail("replace", errno.ENOSYS)
    fail("open", errno.EPERM, lambda *args: overwrites(*args) and next(has_reader))
    storage.write_file(str(target), b"new")
    assert contents(target.parent) == [b"new"]


def test_without_deletion_a_process_leaves_one_temporary_file(tmp_path, fail):
    fail("replace", errno.ENOSYS)
    fail("unlink", errno.EPERM)
    for step in range(5):
        storage.write_file(f"{tmp_path}/{step}/file", b"new")
    assert len([*tmp_path.glob("*/file")]) == 5
    assert len([*tmp_path.glob("*/*.tmp")]) == 1


def test_claims_work_without_rename(tmp_path, fail):
    fail("replace", errno.ENOSYS)
    first = Fence(str(tmp_path), "job", 1)
    first.claim()
    Fence(str(tmp_path), "job", 2).claim()
    assert first.is_lost()


# --- reads


@pytest.mark.parametrize("cache_type", ["readahead", "bytes"])
@pytest.mark.parametrize(("size", "requests"), [(1000, [1000]), (3_000_000, [10, 10])])
def test_only_the_ends_of_a_large_file_are_downloaded_and_a_small_one_at_once(monkeypatch, cache_type, size, requests):
    content, sizes = os.urandom(size), []

    class File(AbstractBufferedFile):
        def _fetch_range(self, start, end):
            sizes.append(end - start)
            return content[start:end]

    system = SimpleNamespace(open=lambda path, mode: File(None, path, mode, cache_type=cache_type, size=size))
    monkeypatch.setattr(storage, "remote", lambda _: system)
    with storage.open_ends("any://file") as file:
        assert file.read(10) == content[:10]
        file.seek(-10, io.SEEK_END)
        assert file.read() == content[-10:]
    assert sizes == requests


@pytest.mark.parametrize("prefix", ["", "file://", "simplecache::file://"])
def test_the_ends_of_files_without_read_ahead_can_be_read(target, prefix):
    with storage.open_ends(f"{prefix}{target}") as file:
        assert file.read() == b"older"
