"""The end of a round is a record, and no text of a user decides anything."""

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import End
from raftkv.server.state.jobs.texts import escaped, words_of
from raftkv.training.round_end.compat import CONNECTION_ERROR, ROUND_START_MS, end_of, from_sentence
from raftkv.training.round_end.record import row_of, sentence
from tests.campaigns import campaign
from tests.server.state.commands import Machine
from tests.server.state.jobs.jobs import JOB, Jobs, settings
from tests.server.state.jobs.reworded import reworded
from tests.server.state.jobs.wide_log import WideLog

OUR_WORDS = [
    "worker failed: 2 ranks waited for x; then ",
    f"x{CONNECTION_ERROR}, while handling",
    "more than 1 restarts: x died; y failed: ",
    "all ranks raised the same error: SIGABRT; reopened",
]


def test_record_has_the_facts_of_a_failed_worker_and_the_limit():
    jobs = Jobs(settings(1, 1, max_restarts=1))
    token = jobs.join("a", machine="gpu-1").token
    for _ in range(2):
        facts = pb.Failure(rank=0, evidence="ABORT", exit_code=-6)
        token = jobs.join("a", machine="gpu-1", after=token, failure="x", failed_at_ms=ROUND_START_MS, facts=facts).token
    expected = {"kind": "WORKER_FAILED", "node": "a", "machine": "gpu-1", "rank": 0, "evidence": "ABORT", "exit_code": -6}
    expected |= {"counted_node": "a", "counted_machine": "gpu-1", "text": "x"}
    assert jobs.keys()["history/00000001"]["end"] == expected
    assert row_of(jobs.restarted().look().end) == expected | {"limit": {"kind": "RESTARTS", "count": 1}}


def test_exclusion_by_an_operator_stands_whatever_its_reason():
    jobs = Jobs(settings(1, 1, max_node_failures=3))
    jobs.join("a")
    jobs.change(exclude=pb.ExcludeRequest(job=JOB, node="b", reason="failed 3 times"))
    jobs = jobs.restarted()
    jobs.report("a", "FAILURE")
    assert jobs.role("b") == "EXCLUDED"


@pytest.mark.parametrize(("most", "reason"), [(2, "b has joined"), (1, "a joined again")])
def test_growth_names_the_new_node(most, reason):
    jobs = Jobs(settings(1, most))
    if not jobs.join("a").token:
        jobs.ring("LAST_CALL")
    assert jobs.join("a", after=jobs.join("b").token).reason == reason


@pytest.mark.parametrize(("request_fields", "newcomer"), [({"grow": True}, "b"), ({"node": "a"}, ""), ({}, "")])
def test_only_a_stop_for_growth_names_the_new_node(request_fields, newcomer):
    jobs = Jobs(settings(1, 2))
    jobs.join("a")
    jobs.ring("LAST_CALL")
    token = jobs.join("b").token
    jobs.change(preempt=pb.PreemptRequest(job=JOB, token=token, **request_fields))
    jobs.change(acknowledge_preemption=pb.AcknowledgePreemptionRequest(job=JOB, node="a", token=token, step=3))
    status = jobs.join("a", after=token)
    assert (status.end.kind, status.end.newcomer) == (End.PLANNED_STOP, newcomer)
    assert ("b has joined" in status.reason) == bool(newcomer)


def without_words(row):
    """Keeps of each text only whether it is there, and of each name its last letter."""
    if isinstance(row, list):
        return [without_words(each) for each in row]
    if isinstance(row, dict):
        texts = {"reason", "text", "wait", "place", "places", "standstill", "warning", "link_problem"}
        return {name: name in texts or without_words(value) for name, value in row.items()}
    return row[-1] if isinstance(row, str) and not row.isupper() else row


def drawn_log(seed):
    drawn = WideLog(seed)
    drawn.run(150)
    return drawn


@pytest.mark.parametrize("seed", range(campaign(4, 60)))
def test_our_own_words_in_names_errors_and_reasons_change_no_decision(seed):
    drawn = drawn_log(seed)

    def decisions(words, exclusion):
        machine = Machine()
        for entry in drawn.log.fed:
            machine.apply_entry(reworded(entry, words, exclusion))
            yield [without_words(row_of(machine.machine.rendezvous.standing(JOB, words + node))) for node in "abcd"]

    ours = decisions(OUR_WORDS[seed % len(OUR_WORDS)], f"failed {drawn.settings.max_node_failures} times")
    for plain, misleading in zip(decisions("plain ", "plain"), ours, strict=True):
        assert plain == misleading


@pytest.mark.parametrize("seed", range(campaign(2, 60)))
def test_adapter_finds_the_record_in_its_sentence(seed):
    machine = Machine()
    for entry in drawn_log(seed).log.fed:
        machine.apply_entry(entry)
        status = machine.machine.rendezvous.standing(JOB, "")
        end, found = status.end, from_sentence(status.reason)
        assert sentence(found) == status.reason
        is_for_hangs = end_of(status).limit.kind == End.Limit.HANGS  # without a record if no round has ended
        if end.kind not in {End.CLOSED, End.WRONG_SIZE, End.TOO_FEW_NODES} and not is_for_hangs:
            assert (found.kind, found.limit, found.wait, found.reopened) == (end.kind, end.limit, end.wait, end.reopened)


@pytest.mark.parametrize("words", OUR_WORDS)
def test_adapter_reads_no_kind_from_an_exception(words):
    end = from_sentence(f"more than 1 restarts: worker failed on a: rank 0 on h, exit code 1: OSError: {words} (a.py:1 in f)")
    assert (end.kind, end.node, end.evidence, end.wait, end.reopened) == (End.WORKER_FAILED, "a", pb.Evidence.ERROR, "", False)


def test_escaping_and_splitting_use_no_table_of_the_interpreter():
    assert escaped("é\U0001fa77\U000effff\x1b\u202e") == "é\U0001fa77\U000effff\\x1b\\u202e"
    text = "x".join(map(chr, range(0x3100)))
    assert words_of(text) == text.split()
