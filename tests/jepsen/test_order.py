"""The order of events: by lines, by time, and without a choice."""

import json
from itertools import permutations
from random import Random

import pytest

from raftkv_jepsen import formats
from raftkv_jepsen.command import run
from raftkv_jepsen.order import by_time
from raftkv_jepsen.testing import HistoryError, check_history, load_history


def operation(process, f, value, begin, end):
    return [
        {"type": "invoke", "process": process, "f": f, "value": value if f == "write" else None, "time": begin},
        {"type": "ok", "process": process, "f": f, "value": value, "time": end},
    ]


def as_lines(events):
    return "".join(json.dumps(each) + "\n" for each in events)


def with_index(events):
    return json.dumps([each | {"index": index} for index, each in enumerate(events)])


def edn(events):
    return "".join("{{:type :{type} :process {process} :f :{f} :value 1 :time {time}}}\n".format(**each) for each in events)


def edn_from_seconds(events):
    return edn(each | {"time": round(each["time"] * 1e9)} for each in events)


@pytest.fixture
def check(tmp_path, capsys):
    def check(*files, order=None, dump=as_lines):
        paths = [tmp_path / name for name in "ab"[: len(files)]]
        for path, events in zip(paths, files, strict=True):
            path.write_text(dump(events))
        code = run(["check", *map(str, paths), "-m", "register", *(["--order", order] if order else [])])
        return code, capsys.readouterr().err

    return check


@pytest.fixture
def is_ambiguous(check, tmp_path):
    def is_ambiguous(events, dump=as_lines):
        code, error = check(events, dump=dump)
        assert (code, "--order lines" in error) == (2, True)
        with pytest.raises(HistoryError, match=r"by lines but \w+ by time|cannot be ordered by time"):
            check_history(load_history(tmp_path / "a"), "register")
        return True

    return is_ambiguous


WRITE = operation(1, "write", 1, 0, 1)
STALE = operation(2, "read", None, 5, 6) + WRITE
FRESH = operation(2, "read", 1, 5, 6) + WRITE


@pytest.mark.parametrize(
    ("events", "by_lines"), [(operation(1, "write", 2, -2, -1) + operation(2, "read", 2, 5, 6) + WRITE, 0), (FRESH, 1)]
)
@pytest.mark.parametrize("dump", [as_lines, json.dumps, with_index])
def test_two_orders_with_two_verdicts_are_an_error_until_one_is_chosen(check, is_ambiguous, events, by_lines, dump):
    assert is_ambiguous(events, dump=dump)
    assert check(events, order="lines", dump=dump) == (by_lines, "")
    assert check(events, order="time", dump=dump) == (1 - by_lines, "")


@pytest.mark.parametrize(
    "events",
    [
        STALE + operation(2, "read", 1, 7, 8),
        operation(1, "read", None, 5, 6) + WRITE,
        STALE + operation(3, "read", 1, None, None),
        operation(2, "read", None, 1.002, 1.003) + operation(1, "write", 1, 1, 1.001),
    ],
    ids=["a process on both sides", "one process name in both logs", "missing times", "two milliseconds"],
)
def test_any_contradiction_that_may_change_the_verdict_is_an_error(check, is_ambiguous, events):
    assert is_ambiguous(events)
    assert check(events, order="lines") == (0, "")


@pytest.mark.parametrize(("seen", "code"), [(1, 0), (2, 1)])
def test_a_verdict_of_both_orders_stands(check, seen, code):
    assert check(operation(2, "write", 1, 5, 6) + WRITE + operation(3, "read", seen, 7, 8)) == (code, "")


@pytest.mark.parametrize("kind", [int, float, str])
def test_an_index_that_goes_back_needs_an_order(check, kind):
    def dump(events):
        return json.dumps([each | {"index": kind(each.pop("time"))} for each in map(dict, events)])

    code, error = check(FRESH, dump=dump)
    assert (code, "index goes back at element 3" in error, "--order lines" in error) == (2, True, True)
    assert check(FRESH, order="lines", dump=dump) == (1, "")


def test_an_index_does_not_excuse_a_stale_read_of_null(check):
    code, error = check(WRITE + operation(2, "read", None, 5, 6), dump=with_index)
    assert (code, "read of null" in error) == (2, True)
    assert check(operation(2, "read", None, -2, -1) + WRITE, dump=with_index) == (0, "")
    assert check(WRITE + operation(2, "read", None, 5, 6) + operation(2, "read", 9, 7, 8), dump=with_index) == (1, "")


def test_the_messages_that_a_chaos_run_appends_are_no_contradiction(check):
    assert check([*WRITE, {"type": "receive", "process": "recorder", "f": "lease", "time": 0.5}]) == (0, "")


def test_jepsens_jitter_passes_but_a_concatenation_is_noticed(check, is_ambiguous):
    read = operation(2, "read", 1, 2, 3)
    assert check([WRITE[0], read[0], WRITE[1], read[1]], dump=edn) == (0, "")
    assert is_ambiguous(FRESH, dump=edn)


def test_files_are_merged_by_time_and_have_their_own_processes(check):
    assert check(operation(1, "read", None, 0.5, 6), WRITE) == (0, "")
    assert check(operation(1, "read", None, 5, 6), WRITE) == (1, "")
    assert check(WRITE, WRITE, order="lines")[0] == 2


@pytest.mark.parametrize(("end", "text"), [(None, "has no time"), (float("nan"), "has no time"), (4, "goes back from 5 to 4")])
def test_time_order_names_the_line_with_a_bad_time(check, end, text):
    code, error = check(WRITE, operation(1, "read", 1, 5, end))
    assert code == 2
    assert "b, line 2" in error
    assert text in error


def test_equal_times_are_concurrent_but_a_process_keeps_its_order(check):
    assert check(WRITE + operation(2, "read", None, 1, 1), order="time") == (0, "")
    assert check(WRITE + operation(1, "read", None, 1, 1), order="time") == (1, "")


def test_an_operation_precedes_that_of_another_process_only_with_a_lower_time():
    rng = Random(0)
    for _ in range(200):
        events = []
        for process in range(3):
            times = sorted(rng.choices(range(5), k=6))
            for number in range(3):
                events += operation(process, "write", number, *times[2 * number : 2 * number + 2])
        for first, second in permutations(by_time(formats.parse(as_lines(events))).operations, 2):
            assert first.call < first.end
            if first.process != second.process or first.argument > second.argument:
                assert (first.end < second.call) == (first.end_time < second.call_time)


@pytest.mark.parametrize("dump", [as_lines, edn_from_seconds])
def test_jitter_does_not_hide_a_concatenation(check, is_ambiguous, dump):
    first, second = operation(2, "read", 1, 7, 8), operation(3, "read", 1, 7.5, 7.9999)
    reads = [first[0], second[0], first[1], second[1]]
    assert is_ambiguous(reads + WRITE, dump=dump)
    assert check(WRITE + reads, dump=dump)[0] == 0


def test_a_fault_needs_a_time_only_for_time_order(check, is_ambiguous):
    fault = {"type": "fault", "process": "nemesis", "f": "kill", "value": "start"}
    assert is_ambiguous([*STALE, fault])
    assert check([fault, *WRITE]) == (0, "")
    assert check([fault | {"time": 0}, *FRESH], order="time") == (0, "")
    for code, error in (check([fault, *FRESH], order="time"), check(WRITE, [fault])):
        assert code == 2
        assert "line 1 has no time" in error


def test_a_merge_skips_an_empty_file_but_needs_some_history(check):
    assert check([], WRITE, dump=edn) == (0, "")
    assert check(STALE, []) == (1, "")
    assert check([], [])[0] == check([])[0] == 2
