"""Wrong arguments of scripts: variables that are not set, other encodings, addresses that others cannot reach."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.preloaded import run_raftkv

LATIN_1 = b"\xfc"


def raftkv(directory: Path, *words: str | bytes, text: bytes = b"") -> tuple[int, str]:
    """Returns the exit code and the text on stderr."""
    done = run_raftkv(*words, text=text, cwd=directory)
    return done.returncode, done.stderr.decode()


@pytest.mark.parametrize(
    "words",
    [
        ("snapshot", "save", ""),
        ("snapshot", "restore", "backup", "--data-dir", ""),
        ("dev", "--data-dir", ""),
        ("log", "dump", ""),
    ],
    ids=" ".join,
)
def test_an_empty_path_is_rejected_and_is_not_the_working_directory(tmp_path: Path, words: tuple[str, ...]) -> None:
    code, error_text = raftkv(tmp_path, *words)
    assert code == 2
    assert "the path is empty; is a variable not set?" in error_text
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "words",
    [
        ("lock", LATIN_1, "--", "true"),
        ("elect", "chief", LATIN_1, "--", "true"),
        ("member", "add", LATIN_1, "--peer-urls", "http://127.0.0.1:1"),
        ("user", "add", LATIN_1, "--no-password"),
        ("job", "show", LATIN_1),
        ("--user", LATIN_1, "--password", "x", "get", "k"),
    ],
    ids=lambda words: b" ".join(word if isinstance(word, bytes) else word.encode() for word in words).decode("latin-1"),
)
def test_a_name_that_is_not_utf8_is_rejected_before_anything_is_sent(tmp_path: Path, words: tuple[str | bytes, ...]) -> None:
    code, error_text = raftkv(tmp_path, "--endpoints", "127.0.0.1:1", *words)
    assert (code, error_text.count("\n")) == (2, 1)
    assert "UTF-8" in error_text


@pytest.mark.parametrize("command", [("add", "b"), ("update", "1")], ids=" ".join)
def test_a_member_is_not_given_an_address_that_others_cannot_connect_to(tmp_path: Path, command: tuple[str, ...]) -> None:
    code, error_text = raftkv(tmp_path, "--endpoints", "127.0.0.1:1", "member", *command, "--peer-urls", "http://0.0.0.0:2380")
    assert code == 2
    assert "other members cannot connect to http://0.0.0.0:2380" in error_text


def test_an_error_names_the_file_as_the_user_wrote_it(tmp_path: Path) -> None:
    assert raftkv(tmp_path, "snapshot", "status", "-", text=b"no snapshot") == (
        1,
        "Error: -: not a snapshot of raftkv or etcd, or damaged in its first pages\n",
    )


def test_the_command_line_runs_as_a_module(node: ServerCluster, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "raftkv_cli", "--endpoints", node.endpoints[0], "put", "k", "v"]
    assert subprocess.run(command, capture_output=True, check=True, cwd=tmp_path).stdout == b"OK\n"
