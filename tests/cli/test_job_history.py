"""What operators see of a job's past, and how they correct it."""

import json

import pytest

from raftkv.client import BlockingClient
from raftkv.client.jobs.settings import job_settings
from tests.cli.jobs import cluster, pair, raftkv  # noqa: F401 (fixtures)
from tests.harness.raftkv import RaftkvCluster

# ruff: noqa: F811 (fixtures)


@pytest.mark.slow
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


@pytest.mark.slow
def test_show_warns_if_no_further_member_may_be_lost(tmp_path):
    with RaftkvCluster(tmp_path, size=3) as three:
        with (
            BlockingClient(three.endpoints, timeout=20) as client,
            client.rendezvous("mnist").participant("a", job_settings(1, 1, {})) as node,
        ):
            node.next_round()
            three.wait_until(lambda: all(each.clientURLs for each in client.members().members), "all have published their URLs")
        assert "Warning" not in raftkv(three, "job", "show", "mnist")[1]
        three.nodes[2].kill()
        assert f"{three.endpoints[2]}: the job survives no further loss" in raftkv(three, "job", "show", "mnist")[1]
