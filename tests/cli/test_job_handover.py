"""Handovers in the output of `raftkv job`."""

import json

from raftkv._runtime.clock import unix_time
from tests.cli.jobs import cluster, pair, raftkv  # noqa: F401 (fixtures)

# ruff: noqa: F811 (fixtures)


def handover_line(cluster):
    return raftkv(cluster, "job", "show", "mnist")[1].partition("Handover:")[2].partition("\n")[0].strip()


def test_show_has_each_phase_and_history_the_outcome(cluster, pair):
    a, b = pair
    with a.worker().handover(save_timeout=90) as handover:
        a.until(lambda status: status.HasField("handover"))
        assert handover_line(cluster) == "a survivor saves within 90s"
        b.fail("exit code 1", failed_at=unix_time())
        assert handover_line(cluster) == "waiting for the offers of survivors"
        b.leave()
        assert (handover.round_over(), handover.offer(317), handover.granted()) == (True, True, True)
        assert handover_line(cluster) == "a is saving step 317"
        assert handover.saved("/ckpt/317")
    assert raftkv(cluster, "job", "history", "mnist")[1].splitlines()[1].strip() == "a saved step 317"
    assert (
        json.loads(raftkv(cluster, "job", "history", "mnist", "-w", "json")[1])["rounds"][0]["handover"] == "a saved step 317"
    )
