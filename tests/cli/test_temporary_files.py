"""Commands that write snapshots overlap, or get a signal."""

import os
import signal
import subprocess

import pytest

from raftkv_cli.backups import delete_leftovers
from raftkv_cli.files import open_output, open_part
from tests.cli.interactive_process import RAFTKV


def test_each_of_two_overlapping_writers_publishes_its_own_data(tmp_path):
    file = tmp_path / "backup[1]"
    (tmp_path / ".backup[1].0123abcd.part").write_text("of a killed writer")
    with open_output(file) as first:
        first.write(b"first")
        with open_output(file) as second:
            second.write(b"second")
        assert file.read_bytes() == b"second"
    assert file.read_bytes() == b"first"
    assert list(tmp_path.iterdir()) == [file]


def test_only_the_files_of_killed_backups_are_leftovers(tmp_path):
    name = "raftkv-20200101T000000Z.snapshot"
    kept = {".notes.0123abcd.part", name}
    for each in (*kept, f".{name}.0123abcd.part"):
        (tmp_path / each).touch()
    with open_part(tmp_path / name) as running:
        delete_leftovers(tmp_path)
        assert set(tmp_path.iterdir()) == {tmp_path / each for each in (*kept, running.name)}


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
@pytest.mark.parametrize("command", ["backup .", "restore -", "save file", "status -"])
def test_signal_ends_a_background_job_after_its_cleanup(raftkv_node, tmp_path, command, number):
    directory = tmp_path / "files"
    directory.mkdir()
    (node,) = raftkv_node.nodes
    line = ["sh", "-c", 'trap "" INT; exec "$@"', "sh", *RAFTKV, "snapshot", *command.split()]
    environment = os.environ | {"TMPDIR": str(directory), "RAFTKV_ENDPOINTS": node.endpoint}
    node.pause()
    try:
        with subprocess.Popen(line, cwd=directory, env=environment, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            if command.endswith("-"):
                process.stdin.write(bytes(2**20))  # more than the pipe holds
            raftkv_node.wait_until(lambda: list(directory.iterdir()))
            process.send_signal(number)
            assert process.wait(30) == -number
            assert process.stderr.read() == b""
    finally:
        node.resume()
    assert list(directory.iterdir()) == []
