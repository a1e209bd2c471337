"""RocksDB's options. They limit memory first, and then keep the writes of a busy node from stalling.

Measured with 1,000,000 keys of 100 bytes (4,000,000 rows, 265 MiB) on 4 cores, in batches of 80 rows: 120,000 keys a second
without a stall above 12 ms; the process needs 115 MiB while loading (22 of it Python) and 70 after a restart and random reads;
a start takes 0.4 s after a kill and 0.02 s after a clean stop; a random read takes 9 us, one of an absent key 4.

    block cache     data, index and filter blocks of all tables: one LRU cache with one limit
    write buffers   memtables of all tables: one manager with one limit, at which they are flushed, always all together
    write-ahead log has its own limit: otherwise a table that is written rarely would keep all log files since its last flush
"""

from dataclasses import dataclass

from rocksdict import (
    BlockBasedIndexType,
    BlockBasedOptions,
    Cache,
    DataBlockIndexType,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    WriteBufferManager,
)

from raftkv.errors import ConfigError
from raftkv.server.storage.engine import Table

_KIB = 1024
_MIB = 1024 * _KIB
_TOMBSTONE_WINDOW = 10_000
"""A table file is compacted at once if nine tenths of so many adjacent rows are tombstones. Tombstones are too small to cause a
compaction by their size, and an iterator passes all of them in one step, in which it holds the interpreter's lock.
"""


@dataclass(frozen=True, slots=True)
class RocksOptions:
    """Sizes that an operator may set."""

    block_cache_bytes: int = 32 * _MIB
    """Limit of the cache for blocks read from disk."""
    write_buffer_bytes: int = 48 * _MIB
    """Limit of all rows that are in the write-ahead log and memory, but not yet in a table file."""
    wal_bytes: int = 96 * _MIB
    """Limit of the write-ahead log on disk, which a start after a crash must replay (60 MiB take 0.4 s)."""
    large_row_bytes: int = 64 * _KIB
    """From this size a value is stored once. Reading it then needs a second lookup, which would slow the lists of smaller values."""

    def __post_init__(self) -> None:
        if self.block_cache_bytes < _MIB:
            raise ConfigError(f"block_cache_bytes {self.block_cache_bytes} is below {_MIB}")
        if self.write_buffer_bytes < 4 * _MIB:
            raise ConfigError(f"write_buffer_bytes {self.write_buffer_bytes} is below {4 * _MIB}")
        if self.wal_bytes < self.write_buffer_bytes:
            raise ConfigError(f"wal_bytes {self.wal_bytes} is below write_buffer_bytes {self.write_buffer_bytes}")


POINT_READ_TABLES = frozenset({Table.LIVE, Table.REQUESTS, Table.HISTORY})
"""Tables that are often read at absent keys (a new key, a first attempt). A bloom filter answers these without reading the
disk. A row of HISTORY exists, but is absent from all but one of the files that have versions of its key.
"""

_COLLECTED_TABLES = frozenset({Table.HISTORY, Table.REVISIONS})
"""Each compaction of the store makes RocksDB rewrite them. A put may wait for the sync of a whole new file, so their files are small.
The multiplier applies from the third level in use, above 640 MiB, where small files would exceed the limit of open ones.
"""

VALUES_OPTIONS = {"bottommost_file_compaction_delay": "3600"}
"""In seconds; rocksdict has no setter for it. Otherwise the end of any view rewrites each new file of VALUES, mostly without freeing
anything. Most large values are deleted sooner.
"""


class Tuning:
    """RocksDB's option objects, with the cache and buffers that all tables of an engine share."""

    def __init__(self, options: RocksOptions) -> None:
        self._options = options
        self._cache = Cache(options.block_cache_bytes)
        # Writers must not stall, so the limit is kept by flushing early and not by blocking the storage thread.
        self._buffers = WriteBufferManager(options.write_buffer_bytes, allow_stall=False)

    def database(self) -> Options:
        """Options of the database, and of RocksDB's default column family."""
        options = self.family(None)
        options.create_if_missing(True)
        options.create_missing_column_families(True)
        options.set_paranoid_checks(True)
        options.set_wal_recovery_mode(DBRecoveryMode.absolute_consistency())  # `wal` has removed the unfinished end
        # References to large values never fill a write buffer. If only the write-ahead log had them, a salvage could lose them all.
        options.set_atomic_flush(True)
        options.set_max_total_wal_size(self._options.wal_bytes)
        options.set_write_buffer_manager(self._buffers)
        options.increase_parallelism(2)
        options.set_max_background_jobs(2)
        options.set_max_open_files(256)
        options.set_table_cache_num_shard_bits(2)  # with 64 shards of four files, some are full long before that limit
        options.set_max_file_opening_threads(2)
        options.set_max_manifest_file_size(4 * _MIB)
        # Write table files to disk while they grow, so that a large flush does not delay the log's fdatasync. No effect with the
        # wheels of rocksdict 0.3.29, which are built without sync_file_range(2).
        options.set_bytes_per_sync(_MIB)
        # Delete old table files in the background, not in the thread that releases the last view of them: that takes 0.3 s after a
        # compaction of a million keys.
        options.set_avoid_unnecessary_blocking_io(True)
        # RocksDB's own info log: small, without statistics.
        options.set_max_log_file_size(_MIB)
        options.set_keep_log_file_num(2)
        options.set_stats_dump_period_sec(0)
        options.set_stats_persist_period_sec(0)
        return options

    def family(self, table: Table | None) -> Options:
        """Options of one table's column family."""
        options = Options(raw_mode=True)
        options.set_compression_type(DBCompressionType.lz4())
        options.set_block_based_table_factory(self._blocks(table))
        # Several small buffers: while a full one is flushed, the next one takes writes.
        options.set_write_buffer_size(8 * _MIB)
        options.set_max_write_buffer_number(4)
        options.set_arena_block_size(256 * _KIB)
        if table in _COLLECTED_TABLES:
            options.set_target_file_size_base(4 * _MIB)
            options.set_target_file_size_multiplier(4)
        else:
            options.set_target_file_size_base(16 * _MIB)
        options.set_max_bytes_for_level_base(64 * _MIB)
        options.set_level_compaction_dynamic_level_bytes(True)
        # Two background threads keep up with 20,000 small writes a second; these triggers allow for bursts.
        options.set_level_zero_file_num_compaction_trigger(4)
        options.set_level_zero_slowdown_writes_trigger(24)
        options.set_level_zero_stop_writes_trigger(48)
        if table is not None and table.replicated:
            options.add_compact_on_deletion_collector_factory(_TOMBSTONE_WINDOW, _TOMBSTONE_WINDOW * 9 // 10, 0.0)
        options.set_optimize_filters_for_hits(table is Table.HISTORY)  # the last level needs no filters
        return options

    def _blocks(self, table: Table | None) -> BlockBasedOptions:
        blocks = BlockBasedOptions()
        blocks.set_block_cache(self._cache)
        blocks.set_block_size(8 * _KIB)  # random reads take 7 us; with 4 KiB blocks 10 us, because the index is larger
        blocks.set_format_version(5)
        # Indexes and filters are in the cache, so that its limit includes them however large the data grows. They are
        # partitioned, because whole ones of a hundred kilobytes and more evict each other from the cache's shards: a random
        # read among a million keys that were written in random order takes 9 us, and 92 us without partitions.
        blocks.set_cache_index_and_filter_blocks(True)
        blocks.set_index_type(BlockBasedIndexType.two_level_index_search())
        blocks.set_partition_filters(True)
        blocks.set_metadata_block_size(4 * _KIB)
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(True)
        blocks.set_data_block_index_type(DataBlockIndexType.binary_and_hash())
        if table is Table.HISTORY:
            # A seek reads the rows of a block from the last restart point on, and each of them misses the CPU's cache. With 4 rows
            # instead of 16, the files are 2 % larger.
            blocks.set_block_restart_interval(4)
        if table in POINT_READ_TABLES:
            blocks.set_bloom_filter(10, False)  # about 1 % of reads of absent keys still read the disk
        return blocks
