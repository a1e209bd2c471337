"""Databases written here are valid bbolt databases, and damaged ones are refused."""

import random
from collections.abc import Iterable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.errors import SnapshotFileError
from raftkv.server.replica.backup.bbolt import Bucket, Database, Row, database_pages

Content = dict[bytes, list[Row]]


@pytest.fixture(autouse=True)
def small_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few rows make a tree of several levels."""
    monkeypatch.setattr("raftkv.server.replica.backup.bbolt.writer.NODE_BYTES", 4000)


def write(file: Path, content: Content) -> None:
    file.write_bytes(b"".join(database_pages([Bucket.of(name, rows) for name, rows in sorted(content.items())])))


def read(file: Path, names: Iterable[bytes]) -> Content:
    with Database(file) as database:
        return {name: list(database.rows(name)) for name in names}


rows = st.dictionaries(st.binary(min_size=1, max_size=300), st.binary(max_size=9000), max_size=40)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.dictionaries(st.binary(min_size=1, max_size=20), rows, max_size=4))
def test_rows_are_read_as_they_were_written(
    tmp_path_factory: pytest.TempPathFactory, content: dict[bytes, dict[bytes, bytes]]
) -> None:
    file = tmp_path_factory.getbasetemp() / "database"
    expected = {name: sorted(found.items()) for name, found in content.items()}
    write(file, expected)
    assert read(file, expected) == expected


@pytest.mark.parametrize("key_bytes", [1000, 5000])
def test_tree_of_several_levels_has_no_branch_with_one_child(tmp_path: Path, key_bytes: int) -> None:
    """bbolt's check wants two; with one it would panic when it merges pages."""
    for count in range(7, 45):
        expected = {b"key": [(b"%d" % (1000 + number) + b"k" * key_bytes, b"") for number in range(count)]}
        write(tmp_path / "database", expected)
        data = (tmp_path / "database").read_bytes()
        pages = [data[at : at + 16] for at in range(0, len(data), 4096)]
        branches = [int.from_bytes(page[10:12], "little") for page in pages if page[8] == 1]
        assert min(branches, default=0) >= 2
        assert read(tmp_path / "database", expected) == expected


@pytest.mark.parametrize("value_bytes", [256, 2100, 50_000])
def test_file_is_little_larger_than_its_rows(monkeypatch: pytest.MonkeyPatch, value_bytes: int) -> None:
    monkeypatch.undo()
    bucket = Bucket.of(b"key", [(b"%017d" % number, bytes(value_bytes)) for number in range(4_000_000 // value_bytes)])
    assert sum(map(len, database_pages([bucket]))) < 1.05 * (bucket.size + 16 * bucket.rows)


def test_damage_is_an_error_and_never_a_loop(tmp_path: Path) -> None:
    file, chance = tmp_path / "database", random.Random(7)
    content = {b"key": [(b"%05d" % number, b"v" * 50) for number in range(3000)], b"meta": [(b"a", b"b")]}
    write(file, content)
    whole = file.read_bytes()
    refused = 0
    for _ in range(150):
        damaged = bytearray(whole)
        for _ in range(20):  # headers and elements are at the start of a page
            damaged[4096 * chance.randrange(len(whole) // 4096) + chance.randrange(200)] = chance.randrange(256)
        file.write_bytes(damaged)
        try:
            read(file, content)
        except SnapshotFileError:
            refused += 1
    assert refused > 100


@pytest.mark.parametrize("size", [0, 10, 4096, 8192, 60_000])
def test_a_truncated_file_is_rejected(tmp_path: Path, size: int) -> None:
    file = tmp_path / "database"
    write(file, {b"key": [(b"%05d" % number, b"v" * 50) for number in range(3000)]})
    file.write_bytes(file.read_bytes()[:size])
    with pytest.raises(SnapshotFileError):
        Database(file)


def test_second_meta_page_is_enough(tmp_path: Path) -> None:
    file, content = tmp_path / "database", {b"key": [(b"a", b"b")]}
    write(file, content)
    file.write_bytes(bytes(4096) + file.read_bytes()[4096:])
    assert read(file, content) == content
