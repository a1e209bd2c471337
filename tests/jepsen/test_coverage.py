"""No operation goes unaccounted for, whichever model gets a history and whichever tool has written it."""

import json
import re
from itertools import count
from pathlib import Path
from random import Random

import pytest

from raftkv_jepsen.checkers import CHECKERS
from raftkv_jepsen.command import run
from raftkv_jepsen.coverage import VOCABULARIES

EXAMPLES = Path(__file__).parents[2] / "examples/histories"
each_model = pytest.mark.parametrize("model", CHECKERS)


def example(model, kind):
    return [json.loads(line) for line in (EXAMPLES / f"{model}-{kind}.jsonl").read_text().splitlines()]


def edn(*operations, process=0):
    return "\n".join(
        f"{{:type :{kind} :process {process} {f and ':f :' + f} :value {value}}}"
        for f, *values in operations
        for kind, value in zip(("invoke", "ok"), values, strict=True)
    )


@pytest.fixture
def check(tmp_path, capsys):
    def check(model, history, *options):
        (tmp_path / "h").write_text(history if isinstance(history, str) else "\n".join(map(json.dumps, history)))
        code = run(["check", str(tmp_path / "h"), "-m", model, "--log", str(EXAMPLES / "log.jsonl"), *options])
        return code, "".join(capsys.readouterr())

    return check


@each_model
@pytest.mark.parametrize("form", [list, json.dumps])
def test_the_examples_get_their_verdicts_as_lines_and_as_an_array(check, tmp_path, model, form):
    for kind, expected in (("good", 0), ("bad", 1)):
        code, output = check(model, form(example(model, kind)), "--html", str(tmp_path / "page"))
        assert (code, "skipped" in output) == (expected, False), output


@each_model
def test_no_other_model_accepts_a_bad_history_and_a_refusal_names_one_that_fits(check, model):
    for other in CHECKERS:
        code, output = check(other, example(model, "bad"))
        assert (
            code == 1 or (code == 0 and f"model {model} checks them" in output) or re.search(f"try --model.* {model}", output)
        ), other


@each_model
@pytest.mark.parametrize("end", ["info", None])
def test_a_history_in_which_no_call_got_a_response_is_refused(check, model, end):
    invocations = [
        event | {"process": place} for place, event in enumerate(example(model, "good")) if event["type"] == "invoke"
    ]
    code, output = check(model, invocations + [event | {"type": end} for event in invocations if end])
    assert code == 2, output


def test_a_violation_that_the_log_shows_needs_no_response(check, tmp_path):
    put = {"f": "put", "value": {"key": "a", "value": "1"}}
    (tmp_path / "log").write_text(2 * f"{json.dumps(put | {'observed': True})}\n")
    code, output = check("etcd", [put | {"type": "invoke", "process": 1}], "--log", str(tmp_path / "log"))
    assert (code, "unrequested write" in output) == (1, True), output


@each_model
def test_a_renamed_operation_is_refused_or_named(check, model):
    for place, event in enumerate(example(model, "good")):
        if event["type"] != "ok":
            history = example(model, "good")
            for each in history[place : place + 1 + (event["type"] == "invoke")]:
                each["f"] = "renamed"
            code, output = check(model, history)
            assert code == 2 or (event["type"] == "receive" and "skipped: 1 of renamed" in output)


def misshapen(value, random):
    if value and isinstance(value, list | dict) and random.random() < 0.7:
        place = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
        value[place] = misshapen(value[place], random)
        return value
    return random.choice(["OK", 5, None, [], [1], {"responses": 3}, [[1, 2, 3]]])


@each_model
def test_a_value_of_any_shape_gets_a_verdict_or_its_line(check, model):
    random = Random(model)
    for _ in range(60):
        history = example(model, "good")
        event = random.choice(history)
        event["value"] = misshapen(event["value"], random)
        code, output = check(model, history)
        assert re.fullmatch(r"Error: (line \d|.*nothing to check).*\n", output) or output.startswith(
            ("ok", "violation", "unknown")[code]
        )


@pytest.mark.parametrize("response", ["OK", {"revision": "two"}, {"responses": 3}])
def test_a_response_of_the_wrong_shape_gets_its_line(check, response):
    history = example("etcd", "good")
    history[1]["value"] = response
    code, output = check("etcd", "\n\n".join(map(json.dumps, history)))
    assert (code, output[:13]) == (2, "Error: line 3")


def test_a_model_of_a_cluster_names_what_it_leaves_to_others(check):
    code, output = check("etcd", example("etcd", "good") + example("reads", "bad") + example("rendezvous", "bad"))
    assert code == 0
    assert re.findall(r"skipped: (\d of \w+).* model (\w+)", output) == [("1 of range", "reads"), ("2 of join", "rendezvous")]


def test_only_a_simulated_history_may_have_operations_that_no_model_knows(check):
    history = [*example("etcd", "good"), {"type": "invoke", "process": 9, "f": "tcpstore"}]
    assert check("etcd", history)[0] == 2
    code, output = check("etcd", [*history, {"type": "receive", "process": "cluster", "f": "leader"}])
    assert (code, "skipped: 1 of tcpstore" in output) == (0, True)


@pytest.mark.parametrize("process", [":alpha", '"alpha"'])
def test_a_process_with_a_name_is_a_client(check, process):
    assert check("register", edn(("write", 1, 1), ("write", 2, 2), ("read", "nil", 1), process=process))[0] == 1


WRITES = (("write", "[:x 1]", "[:x 1]"), ("write", "[:y 2]", "[:y 2]"))


@pytest.mark.parametrize(
    ("invoked", "seen", "options", "code"),
    [
        ("[:x nil]", "[:x 1]", [], 0),
        ("[:x nil]", "[:x nil]", [], 0),
        ("[:x nil]", "[:x 2]", [], 1),
        ("[:x nil]", "[:y 2]", [], 2),
        ("[:x nil]", "[:y 2]", ["--independent"], 1),
        ("[:x nil]", "1", [], 2),
        ("[:x nil]", "1", ["--independent"], 0),
        ("[:x nil]", "nil", [], 0),
        ("nil", "[:y 2]", [], 0),
        ("nil", "[:y 1]", [], 1),
        ("nil", "[:x 1]", [], 2),
        ("nil", "[:x 1]", ["--independent"], 0),
        ("nil", "[:x 1]", ["--no-independent"], 1),
    ],
)
def test_independent_keys_are_checked_by_key_unless_they_may_be_values(check, invoked, seen, options, code):
    assert check("register", edn(*WRITES, ("read", invoked, seen)), *options)[0] == code


def test_independent_keys_work_with_compare_and_set_and_with_sets(check):
    assert check("cas-register", edn(*WRITES, ("cas", "[:x [1 3]]", "[:x [1 3]]"), ("read", "[:x nil]", "[:x 3]")))[0] == 0
    assert check("cas-register", edn(*WRITES, ("cas", "[:x [1 3]]", "[:x false]"), ("read", "[:x nil]", "[:x 3]")))[0] == 1
    assert check("set", edn(*WRITES, ("read", "[:x nil]", "[:x #{1}]")).replace("write", "add"))[0] == 0


def test_transactions_need_no_name(check):
    assert check("list-append", edn(("", "[[:r :x nil]]", "[[:r :x [1]]]")))[0] == 1
    nameless = [{name: value for name, value in each.items() if name != "f"} for each in example("list-append", "bad")]
    assert check("list-append", json.dumps(nameless))[0] == 1


def calls(*operations, **fields):
    return [
        {"type": kind, "process": 1, "f": f, "value": value, "time": 0, **fields}
        for f, *values in operations
        for kind, value in zip(("invoke", "ok"), values, strict=False)
    ]


def edited(model, old, new):
    return json.dumps(example(model, "bad")).replace(old, new)


PUT = ("put", {"key": "a", "value": "1"}, {"revision": 2})
INVENTED = {"revision": 2, "kvs": [["a", "invented", 2, 2, 1, 0]]}
PAST_READ = {"success": [["range", {"key": "a", "revision": 1}]]}
PAIRS = (("write", [1, 1], None), ("write", [2, 2], None))
JOIN = example("rendezvous", "good")[:2]


@pytest.mark.parametrize(
    ("model", "history", "code", "text"),
    [
        ("cas-register", json.dumps(calls(("write", 1, 1), ("cas", [1, 2], False), index=0)), 1, ""),
        ("register", edn(*WRITES, ("read", "[nil nil]", "[:x 1]")), 2, "--independent"),
        ("register", edn(*WRITES, ("read", "[:x nil]", "[:y 1]")), 1, ""),
        ("set", edn(("add", "[0 7]", "[0 7]"), ("read", "[0 nil]", "[7]")), 2, "--independent"),
        ("set", edn(*WRITES, ("read", "nil", "[[:x 1] [:y 2]]")).replace("write", "add"), 0, ""),
        ("register", calls(*PAIRS, ("read", [1, None], [1, 1])), 2, "--independent"),
        ("register", calls(*PAIRS, ("read", [2, None], [2, 2])), 0, ""),
        ("register", calls(*PAIRS, ("read", None, [1, 1])), 1, ""),
        ("register", edn(("write", "{:a 1 :b 2}", "nil"), ("read", "nil", "{:b 2 :a 1}")), 0, ""),
        ("register", example("reads", "good") + JOIN, 2, "try --model reads or rendezvous"),
        ("reads", calls(("range", {"key": "a"}, INVENTED | {"error": None})), 1, ""),
        ("reads", calls(("range", {"key": "a"}, {"revision": 2, "value": "x"})), 0, "skipped: 1 of the field value"),
        ("reads", calls(("range", {"key": "a"}, {"error": "compacted"})), 2, "nothing to check"),
        ("etcd", calls(PUT, ("range", {"key": "a"}, [])), 0, "skipped: 1 of range"),
        ("etcd", calls(PUT, ("txn", PAST_READ, {"responses": [INVENTED]})), 0, "skipped: 1 of range in txn"),
        ("etcd", calls((*PUT[:2], {"revision": 2, "error": None})), 0, ""),
        ("etcd", calls((*PUT[:2], {"header": {"revision": "2"}})), 2, "line 2"),
        ("etcd", calls(PUT, ("range", {"key": "a"}, {"kvs": [{"key": "a"}]})), 2, "line 4"),
        ("lease", calls(("lease_revoke", {"id": 7}, True), ("lease_time_to_live", {"id": 7}, None)), 0, "skipped: 1 of"),
        ("list-append", calls(("txn", [["append", "x", 1], ["r", "x", None]], None)), 0, "skipped: 1 of read in txn"),
        ("list-append", calls(("txn", [["append", "x", 1], ["r", "x", [9]]], None)), 0, "skipped: 1 of read in txn"),
        ("list-append", calls(("txn", [["append", "x", 1], ["r", "x", None]], [["append", "x", 1]])), 2, "line 2"),
        ("lock", calls(*(("protected_write", {"resource": "r", "token": n}, 1) for n in (3, 1))), 1, "old token"),
        ("rendezvous", [JOIN[0], JOIN[1] | {"value": {"a": 1}}], 2, "line 2"),
        ("training", edited("training", '"stop"', '"stopped"'), 0, "skipped: 2 of training 'stopped'"),
        ("watch", [{"type": "receive", "process": 1, "f": "watch", "value": {"kind": "final", "revision": 2}}], 2, "nothing"),
    ],
    ids=count(),
)
def test_an_unusual_form_gets_the_right_verdict_or_is_named(check, model, history, code, text):
    found, output = check(model, history)
    assert (found, text in output) == (code, True), output


def test_the_page_names_what_is_skipped(check, tmp_path):
    check("etcd", example("etcd", "good") + JOIN, "--html", str(tmp_path / "page"))
    assert "1 of join" in (tmp_path / "page").read_text()


@each_model
def test_an_ok_names_all_that_was_mixed_into_a_good_history_or_renamed(check, model):
    random = Random(model)
    own = {*VOCABULARIES[model].operations, *VOCABULARIES[model].messages}
    for _ in range(40):
        history = example(model, "good")
        for other in random.sample(sorted(CHECKERS), random.randrange(3)):
            place = random.randint(0, len(history))
            foreign = example(other, random.choice(["good", "bad"]))
            history[place:place] = [each | {"process": f"{other} {each['process']}"} for each in foreign]
        place = random.randrange(len(history))
        for each in history[place : place + random.randrange(3)]:
            each["f"] = "renamed"
        code, output = check(model, history)
        unaccounted = {each["f"] for each in history} - own - set(re.findall(r"skipped: \d+ of (\w+)", output))
        assert code or not unaccounted, history
