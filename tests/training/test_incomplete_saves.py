"""The files of an incomplete save, across restarts and interrupted moves."""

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


@pytest.mark.parametrize("moves", range(4))
def test_after_an_interrupted_move_no_file_remains_in_a_save_that_counts_as_failed(tmp_path, monkeypatch, moves):
    source, rename, listed, moved = tmp_path / "checkpoint-8", Path.rename, Path.iterdir, []
    saved = marked(source)
    for name in ("optimizer.pt", "val_samples"):
        (source / name).write_text("content")

    def rename_file(path, target):
        if path.is_dir():
            raise PermissionError
        if len(moved) == moves:
            raise SystemExit
        moved.append(rename(path, target))

    monkeypatch.setattr(Path, "rename", rename_file)
    monkeypatch.setattr(Path, "iterdir", lambda path: iter(sorted(listed(path))))
    with pytest.raises(SystemExit):
        aside.move(source, tmp_path / "aside")
    assert manifest.read(saved.location).unfinished
    assert saved.has_last_file() or not manifest.summarize(saved.location)


def test_flattening_twice_replaces_no_file(tmp_path):
    skipped = tmp_path / aside.SKIPPED
    for job in ("first", "second"):
        (skipped / "step-4-world-6").mkdir(parents=True)
        (skipped / "step-4-world-6/optimizer.pt").write_text(job)
        aside.flatten(skipped, skipped)
    assert sorted(each.read_text() for each in tmp_path.iterdir()) == ["first", "second"]


@pytest.mark.parametrize(("is_taken", "error"), [(True, FileNotFoundError), (False, PermissionError)])
def test_a_refused_move_tells_whether_another_node_has_taken_the_source(tmp_path, monkeypatch, is_taken, error):
    def refuse(path, _):
        if is_taken:
            path.unlink()
        raise PermissionError

    (tmp_path / "source").touch()
    monkeypatch.setattr(Path, "rename", refuse)
    with pytest.raises(error):
        aside.move(tmp_path / "source", tmp_path / "target")


def test_nodes_move_files_in_one_order_however_their_mounts_list_them(tmp_path, monkeypatch):
    source, rename, listed, moved = tmp_path / "checkpoint-8", Path.rename, Path.iterdir, []
    marked(source)
    for name in "ab":
        (source / name).touch()

    def rename_file(path, target):
        if path.is_dir():
            raise PermissionError
        moved.append(rename(path, target).name)

    monkeypatch.setattr(Path, "rename", rename_file)
    monkeypatch.setattr(Path, "iterdir", lambda path: iter(sorted(listed(path), reverse=True)))
    aside.move(source, tmp_path / "aside")
    assert moved == ["a", "b", "trainer_state.json", manifest.NAME]


AS_USER = """
import os, sys
from pathlib import Path
from raftkv.training import aside

os.umask(int(sys.argv[2]))
os.setuid(int(sys.argv[1]))
Path("checkpoint-4").mkdir()
Path("checkpoint-4/optimizer.pt").write_text(sys.argv[1])
target = aside.free_path(".", "step-4")
target.parent.mkdir(exist_ok=True)
aside.move(Path("checkpoint-4"), target)
print(target)
"""


@pytest.mark.parametrize(("umask", "second"), [(0o022, "-1002/step-4"), (0o077, "-1002/step-4"), (0, "/step-4-3")])
def test_users_who_share_a_directory_each_set_their_saves_aside(tmp_path, umask, second):
    if subprocess.run([sys.executable, "-c", "import os; os.setuid(1002)"], capture_output=True, check=False).returncode:
        pytest.skip("this machine lacks the privilege to run as another user")
    tmp_path.chmod(0o1777)

    def set_aside(user):
        moved = subprocess.check_output([sys.executable, "-c", AS_USER, str(user), str(umask)], cwd=tmp_path, text=True).strip()
        assert (tmp_path / moved / "optimizer.pt").read_text() == str(user)
        return moved.removeprefix(aside.SKIPPED)

    assert [set_aside(user) for user in (1001, 1001, 1002)] == ["/step-4", "/step-4-2", second]


def test_a_user_keeps_their_own_folder_after_the_other_is_deleted(tmp_path):
    (own := tmp_path / f"{aside.SKIPPED}-{os.getuid()}").mkdir()
    assert aside.skipped_folder(str(tmp_path)) == own
