"""A data directory opens with all of its rows, or not at all. One that has lost nothing always opens."""

import shutil
from contextlib import closing

import pytest

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine
from tests.campaigns import campaign
from tests.server.storage.damages import Life, files_of, open_files, rows_of, write_files


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(campaign(3, 30)))
def test_each_damaged_file_leaves_equal_rows_or_a_clear_refusal(seed, tmp_path):
    life, path = Life(tmp_path / "life", seed), tmp_path / "data"
    assert open_files(path, life.files) == life.rows
    for name, damage, files in life.damages():
        result = open_files(path, files)
        if isinstance(result, str):
            assert name.endswith((".log", ".sst")) or name.startswith(("CURRENT", "MANIFEST")), result
            assert name.partition("-")[0] in result or "missing between" in result or "missing before" in result, (name, result)
            assert "--initial-cluster-state auto" in result, (name, damage)
            assert isinstance(open_files(path, files_of(path)), str), f"the second start accepts {name}, {damage}"
        else:
            is_whole = result == life.rows
            assert is_whole or life.looks_like_a_power_loss(name, damage, result), (life.end, name, damage)


@pytest.fixture
def engine(tmp_path):
    """Has restarted once, and needs three log files."""
    RocksEngine(tmp_path / "data").close()
    with closing(RocksEngine(tmp_path / "data")) as engine:
        for key in (b"1", b"2", b"3"):
            engine._families.tables[Table.LIVE].flush()
            engine.write(Batch({Table.AUTH: {key: b""}, Table.LIVE: {key: b""}}), sync=True)
        yield engine


@pytest.mark.parametrize(("which", "by_release"), [(0, False), (1, False), (2, False), (0, True), (1, True)])
def test_a_member_without_a_log_file_starts_only_when_that_is_back(which, by_release, engine, tmp_path):
    files, copy = files_of(tmp_path / "data"), tmp_path / "copy"
    if by_release:
        del files["SYNCED"]
    logs = sorted(name for name in files if name.endswith(".log"))
    lost = files.pop(logs[which])
    named = f"{logs[0]} and {logs[2]}" if which == 1 else f"{logs[which]} is missing"
    assert named in open_files(copy, files)
    assert open_files(copy, files_of(copy) | {logs[which]: lost}) == rows_of(engine)


def test_an_older_copy_that_is_written_over_newer_files_is_refused(engine, tmp_path):
    engine.close()
    older = files_of(tmp_path / "data")
    for key in (b"4", b"5"):
        with closing(RocksEngine(tmp_path / "data")) as later:
            later.write(Batch({Table.AUTH: {key: b""}}), sync=True)
            newer = files_of(tmp_path / "data")
    assert "synced writes are missing" in open_files(tmp_path / "copy", newer | older)


def test_a_stopped_member_needs_no_log_file_and_is_protected_again_afterwards(engine, tmp_path):
    engine.close()
    files = {name: data for name, data in files_of(tmp_path / "data").items() if not name.endswith(".log")}
    with closing(RocksEngine(write_files(tmp_path / "copy", files))) as later:
        later.write(Batch({Table.AUTH: {b"4": b""}}), sync=True)
        assert len(rows_of(later)[Table.AUTH]) == 4
        files = files_of(tmp_path / "copy")
        assert open_files(tmp_path / "killed", files) == rows_of(later)
    assert "is missing" in open_files(tmp_path / "killed", {name: data for name, data in files.items() if ".log" not in name})


def test_a_directory_that_was_moved_opens_behind_a_link(engine, tmp_path):
    rows = rows_of(engine)
    engine.close()
    (tmp_path / "link").symlink_to((tmp_path / "data").rename(tmp_path / "moved"))
    with closing(RocksEngine(tmp_path / "link")) as moved:
        assert rows_of(moved) == rows
        moved.write(Batch(), sync=True)
        moved.check_files()


@pytest.mark.parametrize("name", ["server.log", "2026-12-29.log", "000004.log.gz", "1.log", "20261229.log", "010127.log"])
def test_a_file_of_the_operator_is_kept(name, engine, tmp_path):
    rows = rows_of(engine)
    (tmp_path / "data" / name).write_text("a line\n")
    assert open_files(tmp_path / "killed", files_of(tmp_path / "data")) == rows
    engine.close()
    for folder in ("killed", "data"):
        (kept,) = (tmp_path / folder).glob(f"{name}*")
        assert kept.read_text() == "a line\n"
        assert kept.name == name or name.removesuffix(".log").isdigit()


@pytest.mark.parametrize("pattern", ["CURRENT", "MANIFEST-*", "*.sst", "*.log"])
def test_an_open_database_notices_a_deleted_file(pattern, engine, tmp_path):
    engine.check_files()
    file = min((tmp_path / "data").glob(pattern))
    file.unlink()
    with pytest.raises(StorageError, match=f"{file.name} was deleted"):
        engine.check_files()
    with pytest.raises(StorageError, match="no writes"):
        engine.write(Batch(), sync=True)


def test_an_open_database_notices_that_its_directory_is_a_copy(engine, tmp_path):
    shutil.copytree((tmp_path / "data").rename(tmp_path / "moved"), tmp_path / "data")
    with pytest.raises(StorageError, match="replaced"):
        engine.check_files()


def test_a_stop_saves_the_rows_of_log_files_that_were_deleted_while_open(engine, tmp_path):
    rows = rows_of(engine)
    for file in (tmp_path / "data").glob("*.log"):
        file.unlink()
    with pytest.raises(StorageError):
        engine.check_files()
    engine.close()
    assert open_files(tmp_path / "copy", files_of(tmp_path / "data")) == rows


@pytest.mark.parametrize("left", ["", "\n"])
def test_an_open_database_notices_a_truncated_log_that_it_has_written_to_since(left, engine, tmp_path):
    max((tmp_path / "data").glob("*.log")).write_text(left)
    engine.write(Batch({Table.AUTH: {b"4": b""}}), sync=True)
    rows = rows_of(engine)
    with pytest.raises(StorageError, match=r"emptied.*start the member again"):
        engine.check_files()
    engine.close()
    assert open_files(tmp_path / "copy", files_of(tmp_path / "data")) == rows


def test_no_write_succeeds_in_a_log_that_was_deleted_while_it_was_empty(engine, tmp_path):
    engine.compact()
    max((tmp_path / "data").glob("*.log")).unlink()
    with pytest.raises(StorageError, match="was deleted"):
        engine.write(Batch({Table.AUTH: {b"4": b""}}), sync=True)


def test_a_dated_log_of_the_operator_is_not_taken_for_the_newest(engine, tmp_path):
    (tmp_path / "data/010127.log").write_text("backup done\n")
    engine.compact()
    engine.write(Batch({Table.AUTH: {b"4": b""}}), sync=True)
    engine.check_files()
    assert open_files(tmp_path / "copy", files_of(tmp_path / "data")) == rows_of(engine)


def test_a_log_whose_beginning_is_overwritten_with_text_is_not_taken_for_the_operators(engine, tmp_path):
    files = files_of(tmp_path / "data")
    name = min(each for each in files if each.endswith(".log"))
    assert "Corruption" in open_files(tmp_path / "copy", files | {name: b"x" * 32 + files[name][32:]})
    assert (tmp_path / "copy" / name).exists()


def test_a_directory_of_which_only_the_manifest_and_the_record_are_left_is_no_new_one(engine, tmp_path):
    files = {name: data for name, data in files_of(tmp_path / "data").items() if name.startswith(("MANIFEST", "SYNCED"))}
    assert "CURRENT is missing" in open_files(tmp_path / "copy", files)
