"""RocksDB's column families, one for each table: opens, creates, drops and compacts them.

The names of the state tables' column families have a generation. A received snapshot is staged in the next generation, and
becomes current by one synced write. So a crash leaves either the old state or the new one, never a mixture:

    live.3  history.3  ...          current: the generation in the row `generation` of the default column family
    live.4  history.4  ...          staged: not readable; dropped when the engine opens, or when another snapshot is staged
    meta  log  values  uses         local tables: without a generation, because they outlive a snapshot
    default                         the engine's own rows: `generation`, `format`, `synced` (see `wal`), `journal/...`
"""

import re
from collections.abc import Callable
from pathlib import Path

from rocksdict import BottommostLevelCompaction, ColumnFamily, CompactOptions, Options, Rdict

from raftkv.errors import DataDirLockedError, StorageError
from raftkv.server.storage import recovery
from raftkv.server.storage.engine import LOST_DATA_ADVICE, Table, storage_error
from raftkv.server.storage.rocks_options import Tuning

GENERATION_KEY = b"generation"


class Families:
    """The column families of one generation."""

    def __init__(self, database: Rdict, generation: int) -> None:
        self.generation = generation
        names = {table: family_name(table, generation) for table in Table}
        self.tables: dict[Table, Rdict] = {table: database.get_column_family(name) for table, name in names.items()}
        self.handles: dict[Table, ColumnFamily] = {
            table: database.get_column_family_handle(name) for table, name in names.items()
        }
        self.getters: dict[Table, Callable[[bytes], bytes | None]] = {
            table: family.get for table, family in self.tables.items()
        }

    def release(self) -> list[Rdict]:
        """Releases the tables, which the caller must close."""
        tables = list(self.tables.values())
        self.tables.clear()
        self.handles.clear()
        return tables


def flush_first_file(table: Rdict) -> None:
    """The repair of a salvage drops the logged writes to a table without a file."""
    try:
        if not table.property_int_value("rocksdb.live-sst-files-size"):
            table.flush()
    except Exception as error:
        raise storage_error("write", error) from error


def compact_table(table: Rdict, free_bytes: int, *, whole: bool) -> None:
    """`compact_range` reports no errors. After one that succeeded, earlier files remain only in the last level. `whole`: rewrites
    those too, because VALUES_OPTIONS delays their own compaction.
    """
    needed = table.property_int_value("rocksdb.estimate-live-data-size") or 0
    if free_bytes < needed:  # a full volume would also fail the write-ahead log
        raise OSError(f"needs {(needed >> 20) + 1} MiB of free space")
    table.flush()
    before = {file for level in _files_by_level(table) for file in level}
    options = CompactOptions()
    if whole:
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
    table.compact_range(None, None, options)
    left = [level for level, found in enumerate(_files_by_level(table)) if found & before]
    if 0 in left or len(left) > 1:
        raise OSError("RocksDB could not write the new files; is the disk full?")


def _files_by_level(table: Rdict) -> list[set[str]]:
    levels = (table.property_value("rocksdb.sstables") or "").split("--- level ")[1:]
    return [set(re.findall(r"^ (\d+):", level, re.MULTILINE)) for level in levels]


def open_database(path: Path, tuning: Tuning) -> Rdict:
    """Opens the database with all its column families. A new one gets them now, which takes a third of the time and syncs that
    creating each of them later would.
    """
    try:
        exists = (path / "CURRENT").exists()
        names = Rdict.list_cf(str(path), Options(raw_mode=True)) if exists else [family_name(table, 0) for table in Table]
        families = {name: tuning.family(_table_of(name)) for name in names if name != "default"}
        return Rdict(str(path), options=tuning.database(), column_families=families)
    except Exception as error:
        if "lock hold by current process" in str(error) or "While lock file" in str(error):
            raise DataDirLockedError(str(path)) from error
        raise recovery.open_error(path, error) from error


def check_family(path: Path, name: str) -> None:
    """RocksDB skips the log's writes to column families that its manifest lacks. They are created in the order of Table."""
    if name not in Rdict.list_cf(str(path), Options(raw_mode=True)):
        raise StorageError(f"cannot open {path}: its MANIFEST is older than its write-ahead log. {LOST_DATA_ADVICE}")


def drop_other_generations(database: Rdict, path: Path, generation: int) -> None:
    """Drops the state tables that a snapshot has replaced, and those of an unfinished one."""
    for name in Rdict.list_cf(str(path), Options(raw_mode=True)):
        _, dot, number = name.partition(".")
        if dot and int(number) != generation:
            database.drop_column_family(name)


def create_missing(database: Rdict, path: Path, tuning: Tuning, generation: int) -> None:
    """Creates the tables that the database lacks because an earlier version created it, or because its first start was cut off."""
    existing = set(Rdict.list_cf(str(path), Options(raw_mode=True)))
    for table in Table:
        name = family_name(table, generation)
        if name not in existing:
            database.create_column_family(name, tuning.family(table))


def family_name(table: Table, generation: int) -> str:
    """The name of a table's column family."""
    name = table.name.lower()
    return f"{name}.{generation}" if table.replicated else name


def _table_of(family: str) -> Table | None:
    """The table of a column family; None if a later version created it."""
    name = family.partition(".")[0].upper()
    return Table[name] if name in Table.__members__ else None
