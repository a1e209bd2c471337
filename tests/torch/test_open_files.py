"""Which files keep workers from being stopped."""

import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from raftkv.client.jobs.stops.open_files import OpenFiles
from raftkv.client.jobs.stops.waits import POLL_S, STILL_S, Waits
from tests.embed.leftovers import until

STEPS = """
import os, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT | int(sys.argv[2]))
for number, size in enumerate(map(int, sys.stdin)):
    os.pwrite(file, bytes(size), number * size)
    print(flush=True)
"""


@contextmanager
def running(*arguments):
    with subprocess.Popen([sys.executable, "-c", *map(str, arguments)], stdin=-1, stdout=-1, bufsize=0) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("name", "flags", "size", "expected"),
    [
        ("last.h5", 0, 1 << 20, [True, True]),
        ("notes", 0, 100, [True, False]),
        ("notes.log", 0, 1 << 20, [False, False]),
        ("notes", os.O_APPEND, 1 << 20, [False, False]),
    ],
)
def test_file_counts_while_it_grows_although_its_position_stays(tmp_path, name, flags, size, expected):
    files, counts = OpenFiles(), []
    with running(STEPS, tmp_path / name, flags) as writer:
        for now in (0, 40):
            writer.stdin.write(b"%d\n" % size)
            writer.stdout.readline()
            files.poll([writer.pid], now)
            counts.append(bool(files.written(30)))
    assert counts == expected


@pytest.mark.parametrize(("size", "expected"), [(10, True), (20_000, False)])
def test_worker_that_is_always_seen_at_one_place_waits_only_if_its_log_hardly_grows(tmp_path, size, expected):
    waits = Waits(SimpleNamespace(waits=lambda *_: {0: "one place"}))
    with running(STEPS, tmp_path / "predictions.jsonl", 0) as writer:
        results = []
        for _ in range(int(3 * STILL_S / POLL_S)):
            writer.stdin.write(b"%d\n" % size)
            writer.stdout.readline()
            waits.poll_files({0: writer.pid})
            results.append(waits.poll({0: writer.pid}))
    assert any(results) == expected


def test_write_counts_as_hung_after_ten_minutes_without_progress(tmp_path):
    os.mkfifo(fifo := tmp_path / "slow.pt")

    def counts_after(seconds):
        files = OpenFiles()
        files.poll([writer.pid], 0)
        was_open = files.written(30)
        files.poll([writer.pid], seconds)
        return was_open and files.written(30)

    with running("import os, sys; os.write(os.open(sys.argv[1], os.O_RDWR), bytes(8 << 20))", fifo) as writer:
        until(lambda: counts_after(599), timeout_s=20)
        assert not counts_after(601)
