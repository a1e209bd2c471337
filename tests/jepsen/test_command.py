"""The command: its output, its exit codes and the HTML page that it writes."""

import re
from pathlib import Path

import pytest

from raftkv_jepsen.command import run
from raftkv_jepsen.history import Event, HistoryWriter

VALID = [
    Event("invoke", 1, "write", 3, "x", 0.0),
    Event("fault", "nemesis", "partition", "start", time=0.5),
    Event("ok", 1, "write", 3, "x", 1.0),
    Event("invoke", 2, "read", None, "x", 2.0),
    Event("ok", 2, "read", 3, "x", 3.0),
]
INVALID = [*VALID, Event("invoke", 1, "read", None, "x", 4.0), Event("ok", 1, "read", 4, "x", 5.0)]


def written(path: Path, events: list[Event]) -> str:
    with HistoryWriter(path) as writer:
        for event in events:
            writer.write(event)
    return str(path)


def test_a_valid_history_is_ok(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["check", written(tmp_path / "h", VALID), "--model", "register"]) == 0
    output = capsys.readouterr().out
    assert output.startswith("ok\n")
    for line in ("operations: 2", "open: 0", "parts: 1", "steps: ", "seconds: ", "format: raftkv"):
        assert line in output


def test_a_violation_quotes_the_json_of_the_history(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "h"
    file.write_text(
        '{"type": "invoke", "process": 0, "f": "write", "value": [["a", 1]]}\n'
        '{"type": "ok", "process": 0, "f": "write", "value": [["a", 1]]}\n'
        '{"type": "invoke", "process": 0, "f": "read", "value": null}\n'
        '{"type": "ok", "process": 0, "f": "read", "value": {"a": [["é", true]], "b": {}, "c": []}}\n',
        encoding="utf-8",
    )
    assert run(["check", str(file), "--model", "register"]) == 1
    output = capsys.readouterr().out
    assert 'read null -> {"a": [["é", true]], "b": {}, "c": []}\n' in output
    assert "longest linearizable prefix: 1 operation\n" in output


def test_a_violation_is_reported_with_a_page(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = tmp_path / "page.html"
    assert run(["check", written(tmp_path / "h", INVALID), "--model", "register", "--html", str(page)]) == 1
    assert "no order of the operations on 'x' explains process 1: read x null -> 4" in capsys.readouterr().out
    text = page.read_text()
    assert "prefers-color-scheme: dark" in text
    assert "First impossible operation: <code>process 1: read x null -&gt; 4</code>" in text
    assert "Longest linearizable prefix: 2 operations" in text
    assert 'class="bad"' in text
    assert 'class="fault"' in text
    assert not re.search(r"(?:src|href|url|@import)\s*[=(]", text)


def test_search_that_hits_its_limit_is_unknown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    events = [Event("invoke", n, "add", n) for n in range(20)] + [Event("ok", n, "add", n) for n in range(20)]
    events += [Event("invoke", 1, "read"), Event("ok", 1, "read", ["nonsense"])]
    path = written(tmp_path / "h", events)
    assert run(["check", path, "--model", "set", "--max-steps", "3000", "--html", str(tmp_path / "p")]) == 2
    assert capsys.readouterr().out.startswith("unknown\n")


@pytest.mark.parametrize(
    ("content", "model", "complaint"),
    [
        (b"", "register", "empty"),
        (b"\xff\xfd", "register", "not UTF-8 text"),
        (b"hello", "register", "neither JSON lines"),
        (b'{"type": "invoke", "process": 1, "f": "jump"}\n', "register", "does not support"),
        (b'{"type": "invoke", "process": 1, "f": "put", "value": 3}\n', "etcd", "invalid request"),
        (b'{"type": "receive", "process": 1, "f": "watch", "value": 3}\n', "watch", "--log"),
        (b'{"ty', "register", "line 1 is not JSON"),
    ],
)
def test_bad_input_gives_one_line_and_exit_code_2(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: bytes, model: str, complaint: str
) -> None:
    (tmp_path / "h").write_bytes(content)
    assert run(["check", str(tmp_path / "h"), "--model", model]) == 2
    error = capsys.readouterr().err
    assert complaint in error
    assert error.count("\n") == 1


def test_a_missing_file_and_an_unknown_model_are_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["check", str(tmp_path / "none"), "--model", "register"]) == 2
    assert "No such file" in capsys.readouterr().err
    assert run(["check", str(tmp_path / "none"), "--model", "nonsense"]) == 2
