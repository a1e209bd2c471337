"""The files that `raftkv import` reads."""

import json
import socket
from io import BytesIO, TextIOWrapper

import pytest

from raftkv_cli.main import run
from raftkv_cli.transfer.records import read_records

LINES = '{"key": "a", "value": "é"}\n{"value_base64": "/w==", "key_base64": "Yg=="}\n'
LISTING = {"header": {"revision": 3}, "kvs": [{"key": "YQ==", "value": "w6k="}, {"key": "Yg==", "value": "/w=="}], "count": 2}
CONSUL = [{"key": "a", "flags": 0, "value": "w6k="}, {"key": "b", "flags": 0, "value": "/w==", "namespace": "default"}]
FLAGGED = json.dumps([CONSUL[0], CONSUL[1] | {"flags": 42}], indent="\t")


def read(data, *, drop_flags=False):
    lines = TextIOWrapper(BytesIO(data), encoding="utf-8-sig")
    return {record.key: record.value for record in read_records(lines, drop_flags=drop_flags)}


@pytest.mark.parametrize(
    "text", [LINES, json.dumps(LISTING), json.dumps(LISTING, indent=2, sort_keys=True), json.dumps(CONSUL, indent="\t")]
)
def test_all_formats_give_the_same_keys(text):
    assert read(text.encode()) == read(f"\n \n{text}\n\n".encode()) == {b"a": "é".encode(), b"b": b"\xff"}


@pytest.mark.parametrize("data", [b"", b"\n", b"[]\n", b'{"header":{"revision":1}}\n'])
def test_empty_inputs_have_no_keys(data):
    assert read(data) == {}


def test_flags_are_dropped_on_request():
    assert read(FLAGGED.encode(), drop_flags=True) == read(LINES.encode())


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (f"\ufeff\n{LINES}\n{LINES}".replace("\n", "\r\n").encode(), 'line 5: key "a" is also in line 2'),
        (LINES.encode("cp1252"), "line 1: the text is not UTF-8"),
        (LINES.encode("utf-16"), "line 1: the text is not UTF-8"),
        (LINES[:-5], "line 2: invalid JSON at column"),
        ('{\n"key": "a",\n"value": "b"\n}', "each line must be one JSON object"),
        ('{"key": "a"}', 'exactly one of "value" and "value_base64"'),
        ('{"key": "a", "value": "", "value_base64": ""}', 'exactly one of "value" and "value_base64"'),
        ('{"key": "a", "value": "1", "value": "2"}', "the same field twice"),
        ('{"key": "a", "value": 1}', '"value" must be a string'),
        ('{"key": "a", "value": "\\ud800"}', "not UTF-8"),
        ('{"key": "a", "value_base64": "a b"}', "is not base64"),
        ('{"key": "", "value": ""}', "the key is empty"),
        ('{"key": "YQ==", "value": "YQ==", "version": 1}', 'unknown field "version"'),
        ('"a"', "expected an object"),
        ("[" * 200_000, "invalid JSON"),
        ('[{"key": "a", "value": "text"}]', "must come from `consul kv export`"),
        (FLAGGED, 'line 8, entry 2: key "b" has Consul flags'),
        ('{"header": {}, "count": 7}', "without --count-only"),
        ('{"header": {}, "deleted": 7}', 'unknown field "deleted"'),
        (f"{json.dumps(LISTING)}\n{json.dumps(LISTING)}", "line 2: invalid JSON"),
    ],
    ids=lambda value: ascii(value[:30]),
)
def test_bad_input_is_named_before_the_cluster_is_contacted(tmp_path, capsys, data, message):
    (file := tmp_path / "keys").write_bytes(data if isinstance(data, bytes) else data.encode())
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        assert run(["--endpoints", f"127.0.0.1:{refusing.getsockname()[1]}", "import", str(file)]) == 2
    assert message in capsys.readouterr().err
