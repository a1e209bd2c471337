"""What operators see of a job's past, and how they correct it."""

import json

from tests.cli.test_jobs import cluster, pair, raftkv  # noqa: F401 (fixtures)

# ruff: noqa: F811 (fixtures)


def test_missing_nodes_lost_time_and_reasons_are_shown(cluster, pair):
    pair[1].leave("maintenance")
    assert raftkv(cluster, "job", "history", "mnist") == (0, "Round 1:  b left: maintenance\n")
    while "gathering" not in (shown := raftkv(cluster, "job", "show", "mnist")[1]).partition("LostTo:")[2]:
        assert "Missing:" in shown
    history = json.loads(raftkv(cluster, "job", "show", "mnist", "-w", "json")[1])["history"]
    assert sorted(history["missing"]) == ["a", "b"]
    assert 0 < history["lost_by_cause"]["gathering"] < 3600


def test_an_unknown_name_gets_a_warning(cluster, pair):
    code, output = raftkv(cluster, "job", "exclude", "mnist", "gpu8")
    assert (code, "Warning: job mnist has no node or machine named gpu8" in output) == (0, True)


def test_a_notice_that_stops_nothing_is_reported(cluster, pair):
    code, output = raftkv(cluster, "job", "preempt", "mnist")
    assert (code, "Warning: no worker of mnist uses preemption()" in output) == (0, True)
    pair[1].leave("maintenance")
    code, output = raftkv(cluster, "job", "preempt", "mnist")
    assert (code, "job mnist has no running world" in output) == (1, True)


def test_a_discarded_checkpoint_gives_way_to_the_one_before(cluster, pair):
    for step in (100, 200):
        for node in pair:
            node.announce(step, f"/ckpt/{step}")
    assert raftkv(cluster, "checkpoint", "discard", "mnist", "200") == (0, "Checkpoint 200 discarded\n")
    assert "/ckpt/100" in raftkv(cluster, "checkpoint", "latest", "mnist")[1]
    assert raftkv(cluster, "checkpoint", "discard", "mnist", "200") == (1, "Error: job mnist has no checkpoint of step 200\n")
