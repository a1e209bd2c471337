"""`raftkv-jepsen check` rejects a line that it cannot read, or may misread, with one line of its own."""

import re

import pytest

from raftkv_jepsen.command import run

BEGINNING = """\
{"type":"invoke","process":0,"f":"write","value":1}
{"type":"ok","process":0,"f":"write","value":1}
{"type":"invoke","process":1,"f":"read"}
"""
VIOLATION = '{"type":"ok","process":1,"f":"read","value":2}'
EDN_WRITE = "{:type :invoke :process 0 :f :write :value 1}\n{:type :ok :process 0 :f :write :value 1}\n"
EDN_STRAY_RESPONSE = "{:type :invoke :process 1 :f :read}\n{:type :ok :process 7 :f :read :value 2}"
CONSOLE = """\
INFO  jepsen.core - Running test
INFO  jepsen.util - 0	:invoke	:write	1
INFO  jepsen.util - 0	:ok	:write	1
INFO  jepsen.util - 1	:invoke	:read	nil
"""


@pytest.fixture
def check(tmp_path, capsys):
    def check(text, *options, encoding="utf-8", name="history"):
        (tmp_path / name).write_text(text, encoding=encoding)
        code = run(["check", str(tmp_path / name), *(options or ("--model", "cas-register"))])
        return code, "".join(capsys.readouterr()).splitlines()

    return check


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_whole_history_is_a_violation(check, encoding):
    code, lines = check(BEGINNING + VIOLATION, encoding=encoding)
    assert (code, [line for line in lines if "skipped" in line]) == (1, [])


STALE = '{"type":"ok","process":1,"f":"read",%s}\n'
DOUBTFUL = {
    "cut JSON": (BEGINNING + VIOLATION[:-3], "line 4 is not JSON .* delete it if a crash"),
    "typo in the last line": (BEGINNING + VIOLATION.replace('"read"', "'read'"), "line 4 is not JSON .*column 30"),
    "another key": (BEGINNING + STALE % '"key":"y","value":1', 'line 4: .* of key "y" but has invoked "read" at line 3'),
    "another function": (BEGINNING + '{"type":"fail","process":1,"f":"write"}', 'line 4: .*"write" but has invoked "read"'),
    "receive": (BEGINNING + VIOLATION.replace("ok", "receive"), "line 4: a response has the type ok"),
    "val": (BEGINNING.replace("value", "val") + STALE % '"val":2', "line 1: .*'val' but no 'value'"),
    "result": (BEGINNING + STALE % '"result":2', "line 4: .*'result' but no 'value'"),
    "Key": (BEGINNING + STALE % '"Key":"y","value":1', "line 4: rename the field 'Key' to 'key'"),
    "first line a comment": ("# a run\n" + BEGINNING, "line 1 is a comment"),
    "later comment": (BEGINNING + "// a read\n", "line 4 is a comment"),
    "a date as time": (BEGINNING + STALE % '"value":1,"time":"12:00"', "line 4: time must be a number, not '12:00'"),
    "mistyped type": (CONSOLE + "INFO  jepsen.util - 1	:okk	:read	2\n", "line 5 is not an operation"),
    "cut after the process": (CONSOLE + "INFO  jepsen.util - 1\n", "line 5 is not an operation"),
    "no blanks": (CONSOLE + "INFO  jepsen.util - 1:ok:read 2\n", "line 5 is not an operation"),
    "mistyped process": (CONSOLE + "INFO  jepsen.util - 7	:ok	:read	2\n", "line 5: .* without an invocation"),
    "missing colon": (CONSOLE + "INFO  jepsen.util - 1\tok\t:read\t2\n", "line 5 is not an operation"),
    "cut log": (CONSOLE + "INFO  jeps", "line 5 may be a cut"),
    "another independent key": (
        EDN_WRITE.replace("1}", "[:a 1]}", 1).replace(" 1}", " [:b 1]}")
        + "{:type :invoke :process 1 :f :read :value [:a nil]}",
        "form 2: the response has another key",
    ),
    "EDN": (EDN_WRITE + EDN_STRAY_RESPONSE, "form 4: .* without an invocation"),
    "val in EDN": (EDN_WRITE.replace("value", "val"), "form 1: .*'val' but no 'value'"),
}


@pytest.mark.parametrize("name", DOUBTFUL)
def test_doubtful_line_is_an_error(check, name):
    text, error = DOUBTFUL[name]
    code, (line,) = check(text)
    assert code == 2
    assert re.search(error, line)


@pytest.mark.parametrize(
    "fields", ['"value":%s,"node":"a","result":"OK"', '"value":%s,"time":"0.5"', '"value":%s,"key":null,"Value":0']
)
@pytest.mark.parametrize(("seen", "code"), [(1, 0), (2, 1)])
def test_extra_fields_quoted_times_and_a_decimal_point_change_no_verdict(check, fields, seen, code):
    assert check(BEGINNING + (STALE % fields % seen).replace('"process":1', '"process":1.0'))[0] == code


def test_console_log_may_end_with_other_text(check):
    assert check(CONSOLE + "INFO  jepsen.util - 1	:ok	:read	1\nEverything looks good!\n")[0] == 0


def test_cut_line_of_a_recorders_own_file_is_an_unknown_call(check):
    answered = BEGINNING + STALE % '"value":1' + BEGINNING.splitlines(keepends=True)[-1]
    code, lines = check(answered + VIOLATION[:-3], name="recorder-own-7-0.jsonl")
    assert (code, "open: 1" in lines) == (0, True)
    assert [line.split(": ")[1] for line in lines if line.startswith("skipped: ")] == ["line 6"]


def test_cut_line_of_the_committed_log_is_an_error(check, tmp_path):
    (tmp_path / "log").write_text('{"f":"put","val')
    read = '{"type":"invoke","process":1,"f":"range","value":{"key":"a"}}\n'
    response = '{"type":"ok","process":1,"f":"range","value":{"revision":1,"kvs":[]}}'
    code, (line,) = check(read + response, "--model", "etcd", "--log", str(tmp_path / "log"))
    assert (code, f"{tmp_path}/log: line 1 is not JSON" in line) == (2, True)


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        (
            VIOLATION.replace("ok", "okk"),
            "is not an event: its type must be one of fail, fault, info, invoke, ok, receive, unrecorded",
        ),
        (
            VIOLATION.replace('"ok"', "[]"),
            "is not an event: its type must be one of fail, fault, info, invoke, ok, receive, unrecorded",
        ),
        (VIOLATION.replace("2", "[" * 600 + "]" * 600), "is nested deeper than the limit of 100 levels"),
        ("[" * 100_000, "is nested deeper than the limit of 100 levels"),
    ],
    ids=["mistyped", "a list as type", "deep", "deeper than the parser goes"],
)
def test_last_line_that_no_crash_explains_is_an_error(check, tmp_path, last, reason):
    assert check(BEGINNING + last) == (2, [f"Error: {tmp_path}/history: line 4 {reason}"])
