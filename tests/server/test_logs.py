"""Log lines never stop a node: an output that takes no more loses lines."""

import os
import resource
import threading
from pathlib import Path

import pytest

from raftkv.errors import ConfigError
from raftkv.server.node.logs import LogOutputs

LINE = "x" * 10_000 + "\n"


def test_a_full_disk_loses_lines_for_itself_only(tmp_path: Path) -> None:
    outputs = LogOutputs(["/dev/full", str(tmp_path / "log")])
    for _ in range(3):
        outputs.write(LINE)
    assert (tmp_path / "log").read_text() == LINE * 3


def test_a_process_that_may_have_no_descriptors_still_logs(tmp_path: Path) -> None:
    outputs = LogOutputs([str(tmp_path / "log")])
    usual = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, usual[1]))
    try:
        outputs.write(LINE)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, usual)
    assert (tmp_path / "log").read_text() == LINE


def test_a_pipe_that_nobody_reads_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    outputs = LogOutputs([str(tmp_path / "pipe")])
    writing = threading.Thread(target=lambda: [outputs.write(LINE) for _ in range(100)], daemon=True)
    writing.start()
    writing.join(10.0)
    assert not writing.is_alive()
    assert os.read(reader, 100) == LINE[:100].encode()
    os.close(reader)
    outputs.write(LINE)  # the pipe is broken now


def test_files_are_opened_again_by_their_names(tmp_path: Path) -> None:
    file = tmp_path / "log"
    outputs = LogOutputs([str(file), "stderr"])
    outputs.write("before\n")
    file.rename(tmp_path / "log.1")
    outputs.reopen()
    outputs.write("after\n")
    assert (file.read_text(), (tmp_path / "log.1").read_text()) == ("after\n", "before\n")


def test_a_file_that_cannot_be_opened_again_keeps_its_lines(tmp_path: Path) -> None:
    folder, moved = tmp_path / "logs", tmp_path / "moved"
    folder.mkdir()
    outputs = LogOutputs([str(folder / "log")])
    folder.rename(moved)
    with pytest.raises(ConfigError, match="--log-outputs: cannot write to"):
        outputs.reopen()
    outputs.write("after\n")
    assert (moved / "log").read_text() == "after\n"
