"""Bugs of storage. RocksDB manages the files, so raftkv has no code for many of the classic ones."""

from raftkv_chaos.mutants.mutant import Edit, Impossible, Mutant, OneEdit

PERSISTENCE = "raftkv.server.raft.persistence"
WRITER = "raftkv.server.replica.storage_writer"
LOG = "raftkv.server.storage.log"
ROCKS = "raftkv.server.storage.rocks"
SHARED = "raftkv.server.storage.shared_values"
THREAD = "raftkv.server.storage.thread"
WAL = "raftkv.server.storage.wal"

REPLICAS = ("tests:tests/server/replica/test_exactly_once.py", "sim")
VALUES = ("tests:tests/server/storage/test_shared_values.py",)

_one = OneEdit()

MUTANTS = (
    _one(
        "D1",
        "the parent of a new directory is not synced",
        "raftkv.server.storage.data_dir",
        "create_data_dir",
        "sync_directory(path.parent)",
        "pass",
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    _one(
        "D2",
        "an incomplete end of the write-ahead log is an error",
        WAL,
        "cut_unfinished_end",
        "return 0 if _has_flipped_bit(data, record) else _cut(logs[number:], start)",
        "return 0",
        ("tests:tests/server/storage/test_wal.py",),
    ),
    _one(
        "D3",
        "a corrupted entry in the middle of the log is taken for its end",
        LOG,
        "LogStore.open",
        "entry = decode_entry(last + 1, key, row)",
        """
        try:
            entry = decode_entry(last + 1, key, row)
        except StorageError:
            break
        """,
        ("tests:tests/server/storage/test_log.py",),
    ),
    _one(
        "D3b",
        "corruption in the middle of the write-ahead log is taken for an incomplete end",
        WAL,
        "cut_unfinished_end",
        "if start < synced:",
        "if start < 0:",
        ("tests:tests/server/storage/test_wal.py",),
    ),
    _one(
        "D3c",
        "a write that was cut off at a block boundary counts as complete",
        WAL,
        "_scan",
        "return _Scan((start, offset), expected) if inside else _Scan(None, expected)",
        "return _Scan(None, expected)",
        ("tests:tests/server/storage/test_wal.py",),
    ),
    _one(
        "D3d",
        "a gap in the write-ahead log is removed and the records after it are kept",
        WAL,
        "cut_unfinished_end",
        "_cut(logs[number:], start)",
        "_cut(logs[number : number + 1], start)",
        ("tests:tests/server/storage/test_wal.py",),
    ),
    _one(
        "D3e",
        "unsynced writes are marked as synced",
        ROCKS,
        "RocksEngine.new_batch",
        "if not self._unsynced_bytes:",
        "if self._unsynced_bytes >= 0:",
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    _one(
        "D4",
        "the checksum of an entry is not verified",
        LOG,
        "decode_entry",
        "!= checksum or kind not in _KINDS:",
        "!= checksum and kind not in _KINDS:",
        ("tests:tests/server/storage/test_log.py",),
    ),
    Mutant(
        "D4b",
        "the checksum covers neither the position of an entry nor its key",
        (
            Edit(
                LOG,
                "encode_entry",
                "return _ROW.pack(crc32(data, crc32(_CHECKED.pack(index, term, kind))), term, kind) + data",
                "return _ROW.pack(crc32(data, crc32(_CHECKED.pack(0, term, kind))), term, kind) + data",
            ),
            Edit(
                LOG,
                "decode_entry",
                "if crc32(data, crc32(_CHECKED.pack(index, term, kind))) != checksum",
                "if crc32(data, crc32(_CHECKED.pack(0, term, kind))) != checksum",
            ),
        ),
        ("tests:tests/server/storage/test_log.py",),
    ),
    _one(
        "D5",
        "trailing zeros are taken for a corrupted record",
        WAL,
        "_scan",
        'written = len(data.rstrip(b"\\0"))',
        "written = len(data)",
        ("tests:tests/server/storage/test_wal.py",),
    ),
    _one(
        "D6",
        "a failed write counts as successful",
        WRITER,
        "StorageWriter._submit.done",
        "if isinstance(result, BaseException):",
        "if isinstance(result, KeyboardInterrupt):",
        REPLICAS,
    ),
    _one(
        "D6b",
        "a failed write is retried",
        WRITER,
        "StorageWriter._write",
        "self._engine.write(batch, sync=sync)",
        """
        try:
            self._engine.write(batch, sync=sync)
        except Exception:
            self._engine.faults.failed = False
            self._engine.faults.syncs_before_failure = None
            self._engine.write(Batch(), sync=False)
        """,
        REPLICAS,
    ),
    _one(
        "D6c",
        "a write counts as synced when the operating system has it",
        ROCKS,
        "RocksEngine._sync",
        "self._database.flush_wal(True)",
        "self._database.flush_wal(False)",
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    Mutant(
        "D6d",
        "the event loop is blocked while the disk syncs",
        (
            Edit(
                ROCKS,
                "RocksEngine._append",
                "self._database.write(batch, self._no_slowdown)",
                """
                import rocksdict
                options = rocksdict.WriteOptions()
                options.sync = True
                self._database.write(batch, options)
                """,
            ),
            Edit(ROCKS, "RocksEngine._sync", "self._database.flush_wal(True)", "pass"),
        ),
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    _one(
        "D6e",
        "closing the database hides the reason of a failed write",
        ROCKS,
        "RocksEngine.close",
        "if errors and self._failure is None:",
        "if errors:",
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    _one(
        "D6f",
        "a node cannot stop during a defragmentation",
        ROCKS,
        "RocksEngine._close",
        "if cancelled:",
        "if cancelled is None:",
        ("tests:tests/server/storage/test_rocks.py",),
    ),
    _one(
        "D6g",
        "a node with a hanging disk cannot stop",
        THREAD,
        "StorageThread.stop",
        "if not self._stopped.done() and self._waiting == waiting:",
        "if not self._stopped.done() and self._waiting > waiting:",
        ("tests:tests/server/storage/test_storage_thread.py",),
    ),
    _one(
        "D11",
        "a sync also completes writes that were queued after its start",
        PERSISTENCE,
        "Persistence.on_persisted",
        "node, log = self._node, self._node.log",
        """
        node, log = self._node, self._node.log
        node.messages += node.messages_after_persist
        node.messages_after_persist = []
        """,
        ("raft",),
    ),
    _one(
        "D9b",
        "the switch to a snapshot is not synced",
        ROCKS,
        "RocksEngine.switch_generation",
        "self._sync()",
        "",
        ("tests:tests/server/storage/test_power_loss.py",),
    ),
    _one(
        "D13",
        "the log is compacted before the state that replaces it is on disk",
        WRITER,
        "StorageWriter.compact_log",
        """
        self._compact_to = index
        self.linger()
        """,
        """
        early = Batch()
        self._log.compact(early, index)
        self._storage.submit(lambda: self._engine.write(early, sync=True), lambda _: None)
        """,
        REPLICAS,
    ),
    _one(
        "D16a",
        "a replaced row keeps its value",
        SHARED,
        "SharedValues._release_replaced",
        "if key in uses]",
        "if key in uses and batch.rows[table][key] is None]",
        VALUES,
    ),
    _one(
        "D16b",
        "a truncation releases the row at its end",
        SHARED,
        "SharedValues._release_replaced",
        "first <= key < end",
        "first <= key <= end",
        VALUES,
    ),
    _one(
        "D16c",
        "a snapshot leaves the values of the old state",
        SHARED,
        "SharedValues._release_replaced",
        "if replaces_state and table.replicated:",
        "if False:",
        VALUES,
    ),
    _one(
        "D16d",
        "a value is deleted with its first reference",
        SHARED,
        "SharedValues._release",
        "if not self._counts[number]:",
        "self._value_changes[number] = None\nif not self._counts[number]:",
        VALUES,
    ),
    _one(
        "D16e",
        "a KeyValue refers to a truncated entry",
        SHARED,
        "SharedValues._release",
        "self._forget_entry(number)",
        "pass",
        VALUES,
    ),
    _one(
        "D16f",
        "an entry with the same beginning is taken for the value",
        SHARED,
        "SharedValues._find_in_log",
        "entry.startswith(memoryview(row)[first:end], offset)",
        "offset > 1",
        VALUES,
    ),
    _one(
        "D16g",
        "a reference loses the lease",
        SHARED,
        "SharedValues._add_version",
        "+ row[:first] + row[end:]",
        "+ row[:first]",
        VALUES,
    ),
    _one(
        "D16h",
        "numbers of values begin again after a restart",
        SHARED,
        "SharedValues.__init__",
        'self._last = int.from_bytes(number, "big")',
        "self._last = 1",
        VALUES,
    ),
    _one(
        "D16i",
        "a mass deletion deletes values before their references",
        "raftkv.server.storage.journal",
        "parts_of",
        "not table.replicated",
        "table.replicated",
        VALUES,
    ),
    _one(
        "D16j",
        "a scan reads the values of a later state",
        ROCKS,
        "RocksEngine._in_one_state",
        "self._database.latest_sequence_number() == before",
        "True",
        VALUES,
    ),
    _one(
        "D16k",
        "references are written in format 1",
        ROCKS,
        "RocksEngine._separate",
        "self._write_step(self._families, Batch(), {_FORMAT_KEY: self._format})",
        "pass",
        VALUES,
    ),
    _one(
        "D17",
        "format 2 begins beside a member of the last release",
        "raftkv.server.replica.replica",
        "Replica._is_upgrade_finished",
        "self.known_commands.by_all(CLAIM, is_in_log=False)",
        "self.known_commands.by_quorum(CLAIM)",
        ("tests:tests/server/replica/test_known_commands.py",),
    ),
)

_ROCKSDB = "RocksDB manages the files, and has its own tests"
IMPOSSIBLE = (
    Impossible("D7", "the length of a record is trusted", _ROCKSDB + "; the size of peer frames is covered by O4"),
    Impossible(
        "D8",
        "after a full disk, an incomplete record remains and writing continues",
        _ROCKSDB + "; a node exits after a failed write (D6)",
    ),
    Impossible(
        "D9",
        "a snapshot file is written in place",
        "snapshots are staged in tables and installed with one synced batch; `snapshot save` writes its file on the client",
    ),
    Impossible(
        "D10",
        "a new log segment lacks the state of the previous one",
        "there are no segments: entries, the start of the log and the hard state are rows of one batch",
    ),
    Impossible(
        "D12",
        "two unsynced writes are assumed to be in order",
        "they are in order: state and log share one write-ahead log, which can only lose its end",
    ),
    Impossible("D14", "two processes open one data directory", _ROCKSDB + ", including those of its lock"),
    Impossible(
        "D15",
        "a directory from an old copy rejoins with the same id",
        "a node cannot detect it; `snapshot restore` creates a cluster with new ids, and the documentation warns against copying directories",
    ),
)
