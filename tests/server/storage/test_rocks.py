"""What only an engine on a real disk can do: be locked, killed, torn and damaged."""

import os
import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from rocksdict import Options, Rdict, WriteBatch

from raftkv.errors import ConfigError, DataDirLockedError, StorageError
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.rocks_options import RocksOptions
from raftkv.server.storage.wal import Manifest, cut_unfinished_end
from tests.server.storage.conftest import image


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def engine(path: Path) -> Iterator[RocksEngine]:
    engine = RocksEngine(path)
    yield engine
    engine.close()


def write(engine: RocksEngine, *keys: bytes, sync: bool = False, value: bytes = b"v") -> None:
    batch = Batch()
    for key in keys:
        batch.put(Table.LIVE, key, value)
    engine.write(batch, sync=sync)


def keys(engine: RocksEngine) -> list[bytes]:
    return [key for key, _ in engine.scan(Table.LIVE)]


def keys_of_image(path: Path) -> list[bytes]:
    engine = RocksEngine(path)
    try:
        return keys(engine)
    finally:
        engine.close()


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


def child(script: str, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen([sys.executable, "-c", script, *arguments], stdout=subprocess.PIPE, text=True)


OPEN = """
import sys
from raftkv.errors import DataDirLockedError
from raftkv.server.storage.rocks import RocksEngine
try: RocksEngine(sys.argv[1])
except DataDirLockedError as error: print(error)
"""


# --- the folder -----------------------------------------------------------------------------------------------------


def test_data_directory_is_made_for_its_user_alone(tmp_path: Path) -> None:
    path = tmp_path / "var" / "lib" / "data"
    RocksEngine(path).close()
    assert mode(path) == 0o700
    assert mode(path.parent) == 0o700


def test_open_data_directory_is_tightened(path: Path) -> None:
    path.mkdir(mode=0o755)
    RocksEngine(path).close()
    assert mode(path) == 0o700


def test_parent_is_synced_after_the_directory_is_made(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[Path] = []
    fsync = os.fsync

    def recorded(file: int) -> None:
        synced.append(Path(f"/proc/self/fd/{file}").readlink())
        fsync(file)

    monkeypatch.setattr(os, "fsync", recorded)
    RocksEngine(path).close()
    assert synced[0] == path.parent


def test_directory_that_cannot_be_made_is_a_storage_error(path: Path) -> None:
    path.write_bytes(b"a file")
    with pytest.raises(StorageError, match="cannot create data directory"):
        RocksEngine(path)
    with pytest.raises(StorageError, match="cannot create data directory"):
        RocksEngine(path / "below")


def test_second_engine_in_this_process_is_locked_out(engine: RocksEngine, path: Path) -> None:
    with pytest.raises(DataDirLockedError, match=str(path)):
        RocksEngine(path)


def test_second_process_is_locked_out(engine: RocksEngine, path: Path) -> None:
    with child(OPEN, str(path)) as process:
        output, _ = process.communicate(timeout=60)
    assert output == f"data directory {path} is in use by another process\n"


def test_close_unlocks_even_with_views_and_staged_rows(path: Path) -> None:
    engine = RocksEngine(path)
    view = engine.view()
    engine.stage().add(Table.LIVE, [(b"k", b"v")])
    engine.close()
    with pytest.raises(StorageError, match="released"):
        view.get(Table.LIVE, b"k")
    RocksEngine(path).close()


def test_later_format_is_refused(path: Path) -> None:
    RocksEngine(path).close()
    options = Options(raw_mode=True)
    families = {name: Options(raw_mode=True) for name in Rdict.list_cf(str(path), options) if name != "default"}
    database = Rdict(str(path), options=options, column_families=families)
    database[b"format"] = b"3"
    database.close()
    del database
    with pytest.raises(StorageError, match="has format b'3'"):
        RocksEngine(path)


def test_sizes_that_cannot_work_are_refused() -> None:
    with pytest.raises(ConfigError, match="block_cache_bytes"):
        RocksOptions(block_cache_bytes=1)
    with pytest.raises(ConfigError, match="write_buffer_bytes"):
        RocksOptions(write_buffer_bytes=1)
    with pytest.raises(ConfigError, match="wal_bytes"):
        RocksOptions(wal_bytes=1 << 20)


# --- killed and torn ------------------------------------------------------------------------------------------------


def newest_wal(path: Path) -> Path:
    return max(path.glob("*.log"), key=lambda file: (file.stat().st_size > 0, file.name))


@pytest.fixture
def ends(engine: RocksEngine, path: Path) -> list[int]:
    """Writes thirty rows, `00` to `29`, of a thousand bytes without a zero. Where the log ended after each."""
    ends = []
    for number in range(30):
        write(engine, b"%02d" % number, sync=True, value=bytes([number + 1]) * 1000)
        ends.append(newest_wal(path).stat().st_size)
    return ends


def damaged(path: Path, name: str, damage: Callable[[bytearray], object]) -> Path:
    """An image whose log `damage` has changed."""
    copy = image(path, name)
    wal = newest_wal(copy)
    data = bytearray(wal.read_bytes())
    damage(data)
    wal.write_bytes(data)
    return copy


def rows(count: int) -> list[bytes]:
    return [b"%02d" % number for number in range(count)]


def test_torn_end_of_the_log_leaves_a_prefix(path: Path, ends: list[int]) -> None:
    for lost in (1, 6, 500, 1000, ends[29] - ends[28] - 1):
        copy = image(path, f"torn{lost}")
        os.truncate(newest_wal(copy), ends[29] - lost)
        assert keys_of_image(copy) == rows(29)
    copy = image(path, "between")
    os.truncate(newest_wal(copy), ends[19])
    assert keys_of_image(copy) == rows(20)


def test_torn_end_of_zeros_leaves_a_prefix(path: Path, ends: list[int]) -> None:
    for first, left in ((ends[28] + 1, 29), (ends[28] + 300, 29), (ends[20] + 400, 21)):
        copy = image(path, f"zeros{first}")
        wal = newest_wal(copy)
        wal.write_bytes(wal.read_bytes()[:first] + bytes(50_000))
        for _ in range(2):
            assert keys_of_image(copy) == rows(left)


@pytest.mark.slow
def test_unfinished_write_of_100_kb_leaves_what_was_acknowledged(path: Path, ends: list[int], engine: RocksEngine) -> None:
    big = random.Random(5).randbytes(100_000)
    write(engine, b"big", value=big)
    log = newest_wal(path).read_bytes()
    pages = range(-(-ends[29] // 4096) * 4096, len(log), 4096)
    assert len(pages) == 25
    for page in pages:
        copy = image(path, f"page{page}")
        for damaged in (
            log[:page],
            log[:page] + bytes(4096) + log[page + 4096 :],
            log[:page] + log[4096:8192] + log[page + 4096 :],
        ):
            newest_wal(copy).write_bytes(damaged)
            assert cut_unfinished_end(copy, Manifest(5)) > 0
        if page in pages[::6]:
            assert keys_of_image(copy) == rows(30)


def test_lost_pages_of_unsynced_writes_leave_a_prefix_with_all_synced_ones(path: Path, engine: RocksEngine) -> None:
    chance = random.Random(11)
    for number in range(60):
        write(engine, b"%02d" % number, sync=number == 30, value=chance.randbytes(chance.randrange(9000)))
        if number == 30:
            synced = newest_wal(path).stat().st_size
    for attempt in range(12):

        def lose_pages(data: bytearray) -> None:
            for page in range(synced, len(data), 4096):
                if chance.random() < 0.2:
                    data[page : page + 4096] = bytes(len(data[page : page + 4096]))

        left = keys_of_image(damaged(path, f"lost{attempt}", lose_pages))
        assert left == rows(len(left))
        assert len(left) > 30


def test_lost_page_of_synced_writes_is_refused(path: Path, engine: RocksEngine) -> None:
    for number in range(1000):
        write(engine, b"%03d" % number, sync=number % 100 == 0, value=b"v" * 100)
    for page in (0, 8192, 32768):
        copy = damaged(path, f"page{page}", lambda data, page=page: data.__setitem__(slice(page, page + 4096), bytes(4096)))
        with pytest.raises(StorageError, match="Corruption"):
            RocksEngine(copy)


def test_log_that_another_process_writes_is_not_cut(engine: RocksEngine, path: Path, ends: list[int]) -> None:
    with newest_wal(path).open("ab") as log:
        log.write(b"the beginning of a record")
    with child(OPEN, str(path)) as process:
        output, _ = process.communicate(timeout=60)
    assert output == f"data directory {path} is in use by another process\n"
    with pytest.raises(DataDirLockedError):
        RocksEngine(path)
    assert newest_wal(path).stat().st_size == ends[29] + 25


def test_torn_end_that_was_never_a_record_is_ignored(path: Path, ends: list[int]) -> None:
    copy = damaged(path, "noise", lambda data: data.extend(b"\x01\x02\x03\x04\xff\x7f\x01noise"))
    assert keys_of_image(copy) == rows(30)


@pytest.mark.parametrize("place", ["payload", "length", "checksum", "type", "first", "last"])
def test_flipped_bit_inside_the_log_is_refused_not_cut_off(path: Path, ends: list[int], place: str) -> None:
    record = ends[20]
    offset = {
        "payload": record + 300,
        "length": record + 5,
        "checksum": record,
        "type": record + 6,
        "first": 30,
        "last": ends[29] - 100,
    }[place]
    copy = damaged(path, "flipped", lambda data: data.__setitem__(offset, data[offset] ^ 0x40))
    for _ in range(2):
        with pytest.raises(StorageError, match="Corruption"):
            RocksEngine(copy)


def test_missing_sector_inside_the_log_is_refused(path: Path, ends: list[int]) -> None:
    copy = damaged(path, "hole", lambda data: data.__setitem__(slice(8192, 8704), bytes(512)))
    with pytest.raises(StorageError, match="Corruption"):
        RocksEngine(copy)


def test_torn_log_file_before_another_one_makes_no_hole(engine: RocksEngine, path: Path, ends: list[int]) -> None:
    engine._database[b"begin"] = b"a new log file"
    engine._database.flush()
    write(engine, b"behind", sync=True)
    copy = image(path, "hole")
    logs = sorted(file for file in copy.glob("*.log") if file.stat().st_size)
    assert len(logs) == 2
    os.truncate(logs[0], ends[28] + 500)
    with pytest.raises(StorageError, match="Corruption"):
        RocksEngine(copy)


def test_damaged_table_file_is_an_error_not_an_end(path: Path) -> None:
    engine = RocksEngine(path)
    write(engine, *(b"%06d" % number for number in range(20_000)))
    engine._families.tables[Table.LIVE].flush()
    engine.close()
    table = max(path.glob("*.sst"), key=lambda file: file.stat().st_size)
    data = bytearray(table.read_bytes())
    data[len(data) // 2] ^= 1
    table.write_bytes(data)
    engine = RocksEngine(path)
    view = engine.view()
    for reader in (engine, view):
        for reverse in (False, True):
            with pytest.raises(StorageError, match="Corruption"):
                list(reader.scan(Table.LIVE, reverse=reverse))
    with pytest.raises(StorageError, match="Corruption"):
        [engine.get(Table.LIVE, b"%06d" % number) for number in range(20_000)]
    with pytest.raises(StorageError, match="Corruption"):
        [view.get(Table.LIVE, b"%06d" % number) for number in range(20_000)]
    engine.close()


@pytest.mark.slow
def test_failed_write_is_the_last_one(path: Path) -> None:
    script = (
        "import resource, signal, sys\n"
        "from raftkv.errors import StorageError\n"
        "from raftkv.server.storage.engine import Batch, Table\n"
        "from raftkv.server.storage.rocks import RocksEngine\n"
        "def attempt(size):\n"
        "    batch = Batch()\n"
        "    batch.put(Table.LIVE, b'%d' % size, bytes(size))\n"
        "    try: engine.write(batch, sync=True); print('ok')\n"
        "    except StorageError as error: print('failed:', error)\n"
        "signal.signal(signal.SIGXFSZ, signal.SIG_IGN)\n"
        "engine = RocksEngine(sys.argv[1])\n"
        "attempt(1)\n"
        "resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, resource.RLIM_INFINITY))\n"
        "attempt(200_000)\n"
        "resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))\n"
        "attempt(2)\n"
        "engine.close()"
    )
    with child(script, str(path)) as process:
        output, _ = process.communicate(timeout=60)
    first, second, third = output.splitlines()
    assert first == "ok"
    assert second.startswith("failed: cannot write: IO error")
    assert third.startswith("failed: no writes after a failed one")
    assert keys_of_image(path) == [b"1"]


class Database:
    """RocksDB as the engine sees it, with some of its methods replaced and the names of the others' calls kept."""

    def __init__(self, engine: RocksEngine, **replaced: object) -> None:
        self._real, self._replaced, self.calls = engine._database, replaced, []
        engine._database = self

    def __getattr__(self, name: str) -> object:
        def call(*arguments: object) -> object:
            self.calls.append((name, *(argument for argument in arguments if not isinstance(argument, WriteBatch))))
            return self._replaced.get(name, getattr(self._real, name))(*arguments)

        return call


def test_synced_write_is_two_calls_because_write_holds_the_interpreter_lock(engine: RocksEngine) -> None:
    database = Database(engine)
    write(engine, b"unsynced")
    write(engine, b"synced", sync=True)
    *writes, flush = database.calls
    assert [(name, options.sync) for name, options in writes] == [("write", False)] * 2
    assert flush == ("flush_wal", True)


def test_large_unsynced_writes_are_synced_now_and_then(engine: RocksEngine) -> None:
    database = Database(engine)
    for _ in range(10):
        write(engine, b"large", value=bytes(1_000_000))
    assert database.calls.count(("flush_wal", True)) == 2


def test_close_after_a_failed_write_does_not_hide_its_reason(engine: RocksEngine) -> None:
    def fail(*_: object) -> None:
        raise Exception("IO error: No space left on device")  # noqa: TRY002 - as rocksdict does

    real = engine._database
    Database(engine, write=fail, close=fail)
    with pytest.raises(StorageError, match="cannot write: IO error: No space left on device"):
        write(engine, b"k")
    engine.close()
    real.close()


def test_close_ends_a_compaction_that_is_under_way(engine: RocksEngine) -> None:
    began, cancelled = threading.Event(), threading.Event()

    class Compacting:
        def __getattr__(self, name: str) -> object:
            return getattr(engine._families.tables[Table.LOG], name)

        def compact_range(self, *_: object) -> None:
            began.set()
            assert cancelled.wait(60)

        def close(self) -> None:
            assert cancelled.is_set(), "rocksdict refuses: Already borrowed"

    Database(engine, cancel_all_background=lambda _: cancelled.set())
    engine._families.tables[Table.META].close()
    engine._families.tables[Table.META] = Compacting()

    def compact() -> None:
        with pytest.raises(StorageError, match="closed"):
            engine.compact()

    compaction = threading.Thread(target=compact)
    compaction.start()
    assert began.wait(60)
    engine.close()
    in_time = cancelled.is_set()
    cancelled.set()
    compaction.join(60)
    assert in_time
    assert not compaction.is_alive()


def test_scans_stay_in_their_range_while_others_come_and_go(engine: RocksEngine) -> None:
    write(engine, *(b"%04d" % number for number in range(1000)))
    chance = random.Random(3)
    open_scans = []
    for _ in range(500):
        low, high = sorted((chance.randrange(1000), chance.randrange(1000)))
        open_scans.append((low, high, engine.scan(Table.LIVE, b"%04d" % low, b"%04d" % high)))
        if len(open_scans) > 20:
            low, high, scan = open_scans.pop(chance.randrange(20))
            assert [key for key, _ in scan] == [b"%04d" % number for number in range(low, high)]


def test_view_is_of_one_moment_while_another_thread_writes(engine: RocksEngine) -> None:
    tables = [table for table in Table if table.replicated]

    def write_all() -> None:
        for number in range(3000):
            engine.write(Batch({table: {b"k": b"%d" % number} for table in tables}), sync=False)

    writer = threading.Thread(target=write_all)
    writer.start()
    seen = set()
    while writer.is_alive() or not seen:
        view = engine.view()
        values = [view.get(table, b"k") for table in tables]
        values += [next(view.scan(table), (b"k", None))[1] for table in tables]
        assert len(set(values)) == 1
        seen.add(values[0])
        view.release()
    writer.join()


# --- receiving a snapshot, killed anywhere --------------------------------------------------------------------------


def state_of_image(path: Path) -> tuple[list[bytes], bytes | None, list[str]]:
    engine = RocksEngine(path)
    found = keys(engine), engine.get(Table.META, b"start")
    engine.close()
    return *found, sorted(name for name in Rdict.list_cf(str(path), Options(raw_mode=True)) if "live" in name)


def test_kill_while_receiving_a_snapshot_leaves_the_old_state_or_the_new(engine: RocksEngine, path: Path) -> None:
    old, new = ([b"old"], b"1", ["live.0"]), ([b"new", b"newer"], b"2", ["live.1"])
    batch = Batch()
    batch.put(Table.LIVE, b"old", b"v")
    batch.put(Table.META, b"start", b"1")
    engine.write(batch, sync=True)
    staging = engine.stage()
    images = {"staged": old}
    image(path, "staged")
    for key in (b"new", b"newer"):
        staging.add(Table.LIVE, [(key, b"v")])
        images["added" + key.decode()] = old
        image(path, "added" + key.decode())
    batch = Batch()
    batch.put(Table.META, b"start", b"2")
    staging.commit(batch)
    images["committed"] = new
    image(path, "committed")
    for name, expected in images.items():
        assert state_of_image(path.with_name(name)) == expected


@pytest.fixture
def drop_images(engine: RocksEngine, path: Path) -> list[Path]:
    """Images taken just before the engine drops a column family, one for each."""
    images: list[Path] = []
    drop = engine._database.drop_column_family

    def drop_with_image(name: str) -> None:
        images.append(image(path, f"drop{len(images)}"))
        drop(name)

    Database(engine, drop_column_family=drop_with_image)
    return images


def replace_state(engine: RocksEngine) -> None:
    write(engine, b"old", sync=True)
    staging = engine.stage()
    staging.add(Table.LIVE, [(b"new", b"v")])
    staging.commit(Batch())


def test_kill_between_commit_and_the_drop_of_the_old_state(engine: RocksEngine, drop_images: list[Path]) -> None:
    replace_state(engine)
    assert len(drop_images) == sum(table.replicated for table in Table)
    for copy in drop_images:
        assert state_of_image(copy) == ([b"new"], None, ["live.1"])


def test_power_loss_before_the_commit_is_synced_leaves_the_old_state(engine: RocksEngine, drop_images: list[Path]) -> None:
    replace_state(engine)
    # The row that makes the snapshot current is the last one in the log; it is torn.
    wal = newest_wal(drop_images[0])
    os.truncate(wal, wal.stat().st_size - 1)
    assert state_of_image(drop_images[0]) == ([b"old"], None, ["live.0"])


def test_view_does_not_wait_for_the_sync_of_a_received_snapshot(engine: RocksEngine) -> None:
    seen: list[list[bytes]] = []
    sync = engine._database.flush_wal

    def look_and_sync(flag: object) -> None:
        view = engine.view()
        seen.append([key for key, _ in view.scan(Table.LIVE)])
        view.release()
        sync(flag)

    write(engine, b"old", sync=True)
    staging = engine.stage()
    staging.add(Table.LIVE, [(b"new", b"v")])
    Database(engine, flush_wal=look_and_sync)
    staging.commit(Batch())
    assert seen == [[b"new"]]


def test_the_history_is_rewritten_in_small_files(engine):
    """A put may wait for the sync of a whole one."""
    rng = random.Random(1)
    for _ in range(12):
        engine.write(Batch({Table.HISTORY: {rng.randbytes(8): rng.randbytes(1000) for _ in range(1000)}}), sync=False)
    engine.compact()
    sizes = [file["size"] for file in engine._database.live_files()]
    assert sum(sizes) > 12_000_000
    assert max(sizes) < 4_500_000
