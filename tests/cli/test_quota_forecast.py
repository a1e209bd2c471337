"""`raftkv doctor` and the dashboard report when the quota will be full, but only for growth that lasts."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from raftkv._cluster.health_rules import check_growth
from raftkv.client import BlockingClient
from raftkv.server.metrics.growth import STEP_S, SizeSample, lasting_growth
from tests.cli.commands import follow_advice
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.server.ui_browser.gateway import Gateway

HOUR_S = 3600
RATE = 3600
"""Bytes a second: 12 revisions of 300 bytes."""
FAST_SAMPLES = (
    "import sys; from raftkv.server.metrics import growth; growth.STEP_S = 0.1; "
    "from raftkv_cli.main import run; sys.exit(run(sys.argv[1:]))"
)


def forecasts(size, compacted=lambda _: 0, *, auto_compaction=False):
    """The growth after each ten minutes of eight hours. The functions take the time, which is also the revision."""
    samples = [SizeSample(at, size(at), at, compacted(at)) for at in range(0, 8 * HOUR_S, int(STEP_S))]
    return [lasting_growth(samples[:count], auto_compaction=auto_compaction) for count in range(20, len(samples), 20)]


def hour_behind(at):
    return max(0, at - at % 360 - HOUR_S)


def test_steady_writes_fill_the_default_quota_in_a_week():
    assert set(forecasts(lambda at: RATE * at)) == {RATE}
    (finding,) = check_growth("a", used=0, quota=2**31, bytes_per_s=RATE, revision=7)
    assert "is full in 7 days" in finding.problem
    assert not list(check_growth("a", used=0, quota=2**31, bytes_per_s=RATE / 10, revision=7))
    assert not list(check_growth("a", used=5, quota=0, bytes_per_s=RATE, revision=7))


def test_one_import_is_no_growth():
    assert not any(forecasts(lambda at: 10**9 * (at > HOUR_S - 100)))


def test_history_that_is_compacted_is_no_growth():
    assert not any(forecasts(lambda at: RATE * (at - hour_behind(at)), hour_behind, auto_compaction=True))
    assert not any(forecasts(lambda at: RATE * (at % 300), lambda at: at - at % 300))  # by a client, as in Kubernetes


def test_new_keys_grow_despite_compaction():
    assert forecasts(lambda at: RATE * at, hour_behind, auto_compaction=True)[-1] == pytest.approx(RATE)


class FastSampling(RaftkvCluster):
    def _command(self, node):
        command = super()._command(node)
        return [sys.executable, "-c", FAST_SAMPLES, *command[command.index("serve") :]]


@pytest.mark.slow
def test_doctor_and_dashboard_warn_and_their_advice_frees_the_space(start_cluster):
    cluster, stop, advice = start_cluster(FastSampling), Event(), []

    def write():
        while not stop.wait(0.02):
            client.put("heartbeat", bytes(3000))

    def warns(findings):
        found = [each["advice"] for each in findings if each["check"] == "quota-forecast"]
        advice.extend(found)
        return bool(found)

    with BlockingClient(cluster.endpoints, timeout=30) as client, ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        try:
            cluster.wait_until(lambda: warns(Gateway(cluster.endpoints[0]).ask("cluster")["findings"]))
            cluster.wait_until(
                lambda: warns(json.loads(run_raftkv("--endpoints", cluster.endpoints[0], "doctor", "-wjson").stdout))
            )
        finally:
            stop.set()
        writing.result()
        before = client.status(cluster.endpoints[0]).dbSize
        follow_advice(cluster.nodes, advice[-1])
        cluster.wait_until(lambda: client.status(cluster.endpoints[0]).dbSize < before)
