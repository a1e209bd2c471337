"""`raftkv-jepsen check` names what it did not check, and rejects what it cannot read in one line."""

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
    def check(text, *options, encoding="utf-8"):
        (tmp_path / "history").write_text(text, encoding=encoding)
        code = run(["check", str(tmp_path / "history"), *(options or ("--model", "cas-register"))])
        return code, "".join(capsys.readouterr()).splitlines()

    return check


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_whole_history_is_a_violation(check, encoding):
    code, lines = check(BEGINNING + VIOLATION, encoding=encoding)
    assert (code, [line for line in lines if "skipped" in line]) == (1, [])


@pytest.mark.parametrize(
    ("text", "place"),
    [
        (BEGINNING + VIOLATION[:-3], "line 4"),
        (CONSOLE + "INFO  jepsen.util - 1	:okk	:read	2\n", "line 5"),
        (CONSOLE + "INFO  jepsen.util - 7	:ok	:read	2\n", "line 5"),
        (CONSOLE + "INFO  jeps", "line 5"),
        (EDN_WRITE + EDN_STRAY_RESPONSE, "form 4"),
    ],
    ids=["cut JSON", "mistyped type", "mistyped process", "cut log", "EDN"],
)
def test_skipped_line_is_named(check, text, place):
    code, lines = check(text)
    assert (code, lines[0]) == (0, "ok")
    assert [line.split(": ")[1] for line in lines if line.startswith("skipped: ")] == [place]


def test_skipped_line_is_named_if_it_has_the_only_response(check):
    code, (line,) = check(EDN_STRAY_RESPONSE)
    assert (code, "none of its calls got a response; skipped form 2" in line) == (2, True)


def test_cut_line_of_the_committed_log_is_named(check, tmp_path):
    (tmp_path / "log").write_text('{"f":"put","val')
    read = '{"type":"invoke","process":1,"f":"range","value":{"key":"a"}}\n'
    response = '{"type":"ok","process":1,"f":"range","value":{"revision":1,"kvs":[]}}'
    _, lines = check(read + response, "--model", "etcd", "--log", str(tmp_path / "log"))
    assert f"skipped: {tmp_path}/log, line 1: the last line is incomplete, or not JSON" in lines


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        (VIOLATION.replace("ok", "okk"), "is not an event: its type must be one of fail, fault, info, invoke, ok, receive"),
        (VIOLATION.replace('"ok"', "[]"), "is not an event: its type must be one of fail, fault, info, invoke, ok, receive"),
        (VIOLATION.replace("2", "[" * 600 + "]" * 600), "is nested deeper than the limit of 100 levels"),
        ("[" * 100_000, "is nested deeper than the limit of 100 levels"),
    ],
    ids=["mistyped", "a list as type", "deep", "deeper than the parser goes"],
)
def test_last_line_that_no_crash_explains_is_an_error(check, tmp_path, last, reason):
    assert check(BEGINNING + last) == (2, [f"Error: {tmp_path}/history: line 4 {reason}"])
