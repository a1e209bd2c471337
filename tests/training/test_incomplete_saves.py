"""The files of an incomplete save, across restarts and interrupted moves."""

import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.training import aside, listings, manifest
from raftkv.training.manifest import Manifest


def marked(location, serial=1):
    saved = Manifest(str(location), 8, "job", str(location.parent), serial=serial, unfinished=True)
    saved.write_ahead(is_folder=True)
    (location / "trainer_state.json").write_text("{}")
    return saved


def own_names(folder, saved):
    return {*listings.own_files(str(folder), "job", [saved])[saved.location]}


def test_another_training_in_the_folder_does_not_make_an_added_file_part_of_a_save(tmp_path):
    first, second = marked(tmp_path / "checkpoint-8"), marked(tmp_path / "second/checkpoint-8")
    Path(first.location, "samples").write_text("of its own")
    assert own_names(tmp_path, second) == {"trainer_state.json"}
    Path(second.location, "samples").write_text("added")
    assert own_names(tmp_path, first) == {"trainer_state.json", "samples"}
    assert listings.own_files(str(tmp_path), "job", []) == {}
    assert own_names(tmp_path, second) == {"trainer_state.json"}


def test_a_later_save_in_the_same_place_gets_its_own_list_and_the_file_goes_with_the_last_save(tmp_path):
    location = tmp_path / "checkpoint-8"
    own_names(tmp_path, marked(location))
    (location / "shard").write_text("of the later save")
    assert own_names(tmp_path, marked(location, serial=2)) == {"trainer_state.json", "shard"}
    shutil.rmtree(location)
    listings.own_files(str(tmp_path), "job", [])
    assert not [*tmp_path.iterdir()]


def set_aside(save):
    aside.flatten(save, aside.free_prefix(str(save.parent), "step-8"), 0)


def contents(folder):
    return {each.name: each.read_text() for each in folder.iterdir()}


@pytest.mark.parametrize("moves", range(3))
def test_after_an_interrupted_move_no_file_remains_in_a_save_that_counts_as_failed(tmp_path, monkeypatch, moves):
    source, rename, moved = tmp_path / "checkpoint-8", Path.rename, []
    saved = marked(source)
    for name in ("optimizer.pt", "val_samples"):
        (source / name).write_text("content")

    def rename_some(path, target):
        if len(moved) == moves:
            raise SystemExit
        moved.append(rename(path, target))

    monkeypatch.setattr(Path, "rename", rename_some)
    with pytest.raises(SystemExit):
        set_aside(source)
    assert manifest.read(saved.location).unfinished
    assert saved.has_last_file()


def test_two_saves_of_one_name_get_their_own_prefixes(tmp_path):
    for name in ("first", "second"):
        (tmp_path / "checkpoint-8").mkdir()
        (tmp_path / "checkpoint-8" / name).write_text(name)
        set_aside(tmp_path / "checkpoint-8")
    assert contents(tmp_path) == {".raftkv-step-8--first.0.skipped": "first", ".raftkv-step-8-2--second.0.skipped": "second"}


def test_no_file_is_lost_and_no_directory_remains_whatever_the_save_contains(tmp_path):
    save = tmp_path / "checkpoint-8"
    marked(save)
    paths = ["a/b", "a--b", f"a/{manifest.NAME}", f"{'é' * 120}/x", f"a/{'é' * 120}/x", os.fsdecode(b"\xff")]
    for number, path in enumerate(paths):
        (save / path).parent.mkdir(exist_ok=True)
        (save / path).write_text(str(number))
    (save / "empty").mkdir()
    (save / "up").symlink_to("..")
    set_aside(save)
    assert sorted(contents(tmp_path).values()) == ["..", *map(str, range(len(paths))), "{}"]


def test_a_linked_save_keeps_its_files_where_they_are(tmp_path):
    saved = marked(tmp_path / "elsewhere")
    (link := tmp_path / "saved/checkpoint-8").parent.mkdir()
    link.symlink_to(saved.location)
    set_aside(link)
    assert [*contents(link.parent).values()] == [saved.location]
    assert saved.has_last_file()


def test_a_refused_move_leaves_the_save_marked(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    saved = marked(tmp_path / "checkpoint-8")
    monkeypatch.setattr(Path, "rename", refuse)
    with pytest.raises(PermissionError):
        set_aside(Path(saved.location))
    assert manifest.read(saved.location).unfinished


@pytest.mark.parametrize("is_stale", [False, True])
def test_no_file_is_lost_if_another_node_has_moved_the_save_meanwhile(tmp_path, monkeypatch, is_stale):
    save, prefix, rename = tmp_path / "checkpoint-8", tmp_path / ".raftkv-step-8", Path.rename
    marked(save)
    (save / "optimizer.pt").write_text("content")

    def rename_second(path, target):
        monkeypatch.undo()
        aside.flatten(save, prefix, 1)
        if is_stale:  # as rclone does
            target.unlink(missing_ok=True)
            raise OSError(errno.EIO, "no source")
        rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_second)
    aside.flatten(save, prefix, 0)
    assert sorted(contents(tmp_path).values()) == ["content", "{}"]


def test_a_file_that_comes_during_the_move_is_moved_too(tmp_path, monkeypatch):
    save, rename = tmp_path / "checkpoint-8", Path.rename
    marked(save)

    def add_and_rename(path, target):
        monkeypatch.undo()
        (save / "added").write_text("result")
        rename(path, target)

    monkeypatch.setattr(Path, "rename", add_and_rename)
    set_aside(save)
    assert sorted(contents(tmp_path).values()) == ["result", "{}"]
    assert not save.exists()


@pytest.mark.parametrize("refused", [{"b"}, {"b", "checkpoint-8"}])
def test_before_a_save_the_directory_goes_and_its_files_stay_whichever_rename_is_refused(tmp_path, monkeypatch, refused):
    save, rename = tmp_path / "checkpoint-8", Path.rename
    marked(save)
    for name in "abc":
        (save / name).write_text(name)

    def refuse(path, target):
        if path.name in refused:
            raise OSError(errno.ENOTSUP, "it is open")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", refuse)
    aside.clear(save, tmp_path / ".raftkv-step-8", 0)
    assert sorted(each.read_text() for each in tmp_path.rglob("*") if each.is_file()) == [*"abc", "{}"]
    assert not save.exists()


def test_a_rename_that_fails_after_it_took_effect_loses_no_file(tmp_path, monkeypatch):
    save, rename = tmp_path / "checkpoint-8", Path.rename
    marked(save)
    for name in "abc":
        (save / name).write_text(name)

    def lose_reply(path, target):
        if path.is_file():
            rename(path, target)
        raise OSError(errno.EIO, "no reply")

    monkeypatch.setattr(Path, "rename", lose_reply)
    with pytest.raises(OSError, match="no reply"):
        aside.clear(save, tmp_path / ".raftkv-step-8", 0)
    assert sorted(each.read_text() for each in tmp_path.glob("*.skipped")) == [*"abc", "{}"]


@pytest.mark.parametrize(("code", "error"), [(errno.EBUSY, "refused"), (errno.ENOTSUP, "full")])
def test_a_file_that_can_be_neither_renamed_nor_copied_stays_in_its_marked_save(tmp_path, monkeypatch, code, error):
    def refuse(*_):
        raise OSError(code, "refused")

    def fill_disk(_, target):
        target.touch()
        raise OSError(errno.ENOSPC, "full")

    saved = marked(tmp_path / "checkpoint-8")
    monkeypatch.setattr(Path, "rename", refuse)
    monkeypatch.setattr(shutil, "copyfile", fill_disk)
    with pytest.raises(OSError, match=error):
        aside.clear(Path(saved.location), tmp_path / ".raftkv-step-8", 0)
    assert [*tmp_path.iterdir()] == [Path(saved.location)]
    assert manifest.read(saved.location).unfinished
    assert saved.has_last_file()


def test_nodes_move_files_in_one_order_however_their_mounts_list_them(tmp_path, monkeypatch):
    source, rename, listed, moved = tmp_path / "checkpoint-8", Path.rename, Path.iterdir, []
    marked(source)
    for name in "abz":
        (source / name).touch()
    monkeypatch.setattr(Path, "rename", lambda path, target: (moved.append(path.name), rename(path, target)))
    monkeypatch.setattr(Path, "iterdir", lambda path: iter(sorted(listed(path), reverse=True)))
    set_aside(source)
    assert moved == ["a", "b", "z", "trainer_state.json"]


AS_USER = """
import os, sys
from pathlib import Path
from raftkv.training import aside

os.umask(int(sys.argv[2]))
os.setuid(int(sys.argv[1]))
Path("checkpoint-8").mkdir()
Path("checkpoint-8/optimizer.pt").write_text(sys.argv[1])
aside.flatten(Path("checkpoint-8"), aside.free_prefix(".", "step-8"), 0)
"""


@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_users_who_share_a_directory_each_set_their_saves_aside(tmp_path, umask):
    if subprocess.run([sys.executable, "-c", "import os; os.setuid(1002)"], capture_output=True, check=False).returncode:
        pytest.skip("this machine lacks the privilege to run as another user")
    tmp_path.chmod(0o1777)
    for user in ("1001", "1002"):
        subprocess.check_call([sys.executable, "-c", AS_USER, user, str(umask)], cwd=tmp_path)
    assert sorted(contents(tmp_path).values()) == ["1001", "1002"]
