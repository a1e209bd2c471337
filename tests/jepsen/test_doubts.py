"""A fault of the test gives neither `ok` nor a violation, and a correct test beside it keeps its verdict."""

from contextlib import suppress
from datetime import UTC, datetime

import pytest

from raftkv_jepsen.command import run
from raftkv_jepsen.testing import HistoryError, ModelError, Recorder, check_history, write_report
from tests.jepsen.stack import Stack

TYPO = AttributeError("'Redis' object has no attribute 'gte'")


def recorded(*calls, no_effect=()):
    """A result that is an exception is raised, and caught."""
    recorder = Recorder()
    for f, value, result in calls:
        with suppress(AttributeError), recorder.call(f, value, no_effect=no_effect) as call:
            if result is TYPO:
                raise AttributeError(*TYPO.args)
            call.result = result
    return recorder


def validity(model, *calls):
    return check_history(recorded(*calls).history(), model).validity


class StackOfText(Stack):
    def step(self, state, action):
        return super().step(state, (action[0], str(action[1]), action[2]))


@pytest.mark.parametrize("no_effect", [(), AttributeError], ids=["unknown", "failed"])
@pytest.mark.parametrize(
    ("model", "write", "read"),
    [
        ("register", ("write", 1, True), ("read", None)),
        ("set", ("add", 1, None), ("contains", 1)),
        ("append-kv", ("put", "a", None), ("get", None)),
        ("list-append", ("txn", [["append", "x", 1]], [["append", "x", 1]]), ("txn", [["r", "x", None]])),
        ("etcd", ("put", {"key": "a", "value": "1"}, {"revision": 2}), ("range", {"key": "a"})),
        ("cas-register", ("write", 1, None), ("cas", (1, 2))),
        (Stack(), ("push", 1, 1), ("pop", None)),
    ],
)
def test_writes_alone_are_unknown_if_every_read_has_raised(model, write, read, no_effect, tmp_path):
    verdict = check_history(recorded(write, (*read, TYPO), (*read, TYPO), no_effect=no_effect).history(), model)
    assert verdict.validity == "unknown"
    assert f"at line 4, is {TYPO!r}" in verdict.findings[0].text
    write_report(verdict, tmp_path / "report.html")
    assert "gte" in (tmp_path / "report.html").read_text()


def test_the_command_exits_with_2_and_prints_the_first_error(tmp_path, capsys):
    recorded(("write", 1, None), ("read", None, TYPO)).save(tmp_path / "h")
    assert run(["check", str(tmp_path / "h"), "-m", "register"]) == 2
    assert capsys.readouterr().out.startswith("unknown\n  unanswered reads: no read got a response; the first error")


@pytest.mark.parametrize("model", ["register", Stack()])
def test_a_history_of_errors_alone_names_the_first(model):
    with pytest.raises(ModelError, match=r"nothing to check.*gte"):
        validity(model, ("read", None, TYPO))


def test_some_errors_or_no_reads_at_all_keep_the_verdict():
    assert validity("register", ("write", 1, None), ("read", None, TYPO), ("read", None, 1)) == "ok"
    assert validity("register", ("write", 1, TYPO), ("read", None, None)) == "ok"
    assert validity("register", ("write", 1, None)) == "ok"
    assert validity(Stack(), ("push", 2, None), ("push", 1, TYPO), ("pop", None, 1)) == "ok"
    assert validity("cas-register", ("read", None, TYPO), ("cas", (1, 2), True)) == "violation"


@pytest.mark.parametrize(
    ("model", "before", "write", "old", "new"),
    [
        ("mutex", [("acquire", None, True)], ("release", None), ("release", None, True), ("acquire", None, True)),
        ("register", [("write", 1, True)], ("write", 2), ("read", None, 1), ("read", None, 2)),
        ("cas-register", [("write", 1, True)] * 2, ("write", 0), ("cas", (1, 3), True), ("read", None, 0)),
        ("set", [], ("add", 1), ("contains", 1, False), ("contains", 1, True)),
        ("set", [("add", 1, True)], ("remove", 1), ("read", None, [1]), ("read", None, [])),
        ("append-kv", [], ("put", "a"), ("get", None, ""), ("get", None, "a")),
        ("append-kv", [], ("append", "a"), ("get", None, ""), ("get", None, "a")),
    ],
)
@pytest.mark.parametrize("result", [False, None, True, 0])
def test_only_a_result_of_false_is_a_refusal(*, model, before, write, old, new, result):
    verdicts = [validity(model, *before, (*write, result), after) for after in (old, new)]
    assert verdicts == (["ok", "violation"] if result is False else ["violation", "ok"])


def test_a_refused_acquire_is_no_second_holder():
    assert validity("mutex", ("acquire", None, True), ("acquire", None, False), ("release", None, None)) == "ok"
    with pytest.raises(ModelError, match="refusal"):
        validity("mutex", ("acquire", None, False))


def test_a_write_of_false_may_repeat_its_argument():
    assert validity("register", ("write", False, False), ("read", None, False)) == "ok"


@pytest.mark.parametrize(
    ("written", "seen"),
    [
        ("café", "café".encode()),
        ("café".encode(), "café"),
        (1, "1"),
        (1.5, b"1.50"),
        ("1", 1),
        (True, "True"),
        (datetime(2027, 1, 8, tzinfo=UTC), b"2027-01-08 00:00:00+00:00"),
        ({"n": 1, "é": "é"}, {b"n": b"1", "é".encode(): "é".encode()}),
        ({"n": [1]}, '{"n": [1]}'),
    ],
    ids=repr,
)
def test_a_read_in_another_type_or_encoding_is_an_error(written, seen):
    for model, *calls in (
        ("register", ("write", written, None), ("read", None, seen)),
        ("cas-register", ("write", written, None), ("cas", (seen, 7), True)),
        ("set", ("add", written, None), ("read", None, [seen])),
        ("list-append", ("txn", [["append", "x", written]], None), ("txn", [["r", "x", None]], [["r", "x", [seen]]])),
        (Stack(), ("push", written, None), ("pop", None, seen)),
    ):
        with pytest.raises(HistoryError, match=r"line 4: .* only in type or encoding from .* of line 1"):
            validity(model, *calls)


def test_appended_text_that_is_read_as_bytes_is_an_error():
    with pytest.raises(HistoryError, match="only in type or encoding"):
        validity("append-kv", ("append", "a", None), ("append", "é", None), ("get", None, "aé".encode()))


def test_a_stale_or_invented_value_stays_a_violation():
    assert validity("register", ("write", "1", None), ("write", 1, None), ("read", None, "1")) == "violation"
    assert validity("register", ("write", 1, None), ("read", None, "2")) == "violation"
    assert (
        validity("append-kv", ("append", "1", None), ("append", " ", None), ("get", None, "1 "), ("get", None, ""))
        == "violation"
    )
    assert validity("append-kv", ("append", "é".encode(), None), ("get", None, "éé".encode())) == "violation"
    assert validity(StackOfText(), ("push", 1, None), ("pop", None, "1"), ("pop", None, "1")) == "violation"
