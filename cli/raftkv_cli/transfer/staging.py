"""Holds the checked input of an import on disk, so that memory stays flat and later changes of the file have no effect."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

import click

from raftkv_cli.transfer.records import InputError, Record, quote_key

Row = tuple[bytes, bytes, int]
"""Key, value, and the key's mod revision in the cluster; 0: it does not exist there, or has not been read yet."""


class Staging:
    """The keys of the input, and those of them that the import writes. All rows are returned in key order."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self.keys = 0
        database.execute("CREATE TABLE input (key BLOB PRIMARY KEY, value BLOB, place TEXT)")
        database.execute("CREATE TABLE changes (input INTEGER, mod_revision INTEGER)")

    def add(self, place: str, key: bytes, value: bytes) -> None:
        """Raises InputError for a duplicate key."""
        try:
            self._database.execute("INSERT INTO input VALUES (?, ?, ?)", (key, value, place))
        except sqlite3.IntegrityError:
            raise InputError(place, f"key {quote_key(key)} is also in {self.record(key).place}; remove one of them") from None
        self.keys += 1

    def record(self, key: bytes) -> Record:
        return Record(*self._database.execute("SELECT place, key, value FROM input WHERE key = ?", (key,)).fetchone())

    def bounds(self) -> tuple[bytes, bytes]:
        """Returns the first and the last key."""
        first, last = self._database.execute("SELECT (SELECT min(key) FROM input), (SELECT max(key) FROM input)").fetchone()
        return first, last

    def input(self) -> Iterator[Row]:
        return self._database.execute("SELECT key, value, 0 FROM input ORDER BY key")

    def add_changes(self, changes: Iterable[tuple[int, bytes]]) -> None:
        """Takes mod revisions and keys, in key order."""
        self._database.executemany("INSERT INTO changes SELECT rowid, ? FROM input WHERE key = ?", changes)

    def changes(self) -> Iterator[Row]:
        return self._database.execute(
            "SELECT key, value, mod_revision FROM changes JOIN input ON input.rowid = changes.input ORDER BY changes.rowid"
        )


@contextmanager
def open_staging() -> Iterator[Staging]:
    """Without a name, SQLite keeps 2 MB in memory and the rest in an unlinked file, so even a kill leaves nothing behind."""
    try:
        with closing(sqlite3.connect("")) as database:
            yield Staging(database)
    except sqlite3.OperationalError as error:
        raise click.ClickException(
            f"cannot keep a temporary copy of the input ({error}): set TMPDIR to a directory with enough space"
        ) from error
