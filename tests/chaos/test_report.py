"""The summary and the page of a live run."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.embed.process import Process
from raftkv_chaos.live import report
from raftkv_chaos.live.cluster import LiveNode
from raftkv_chaos.live.crashes import CrashMonitor
from raftkv_chaos.live.figures import FaultSpan, Gap, LatencyPoint, RunStatistics
from raftkv_chaos.live.plan import draw
from raftkv_chaos.live.run import RunOptions, RunOutcome
from raftkv_chaos.live.target import raftkv
from raftkv_jepsen.verdict import judged


def outcome(folder, rate):
    """100 operations in the first second, then an outage of nine."""
    points = [LatencyPoint(n / 100, 0.002, writes=True) for n in range(100)]
    figures = RunStatistics(0, 10, points, [], [FaultSpan("kill", 1, 10)], [Gap("whole run", 1, 9), Gap("kill", 1, 9)])
    verdicts = {"store": judged([], {"parts": 1})}
    return RunOutcome(RunOptions(raftkv(), folder, rate=rate), draw(0, (), nodes=3, seconds=10), verdicts, figures)


@pytest.mark.parametrize(("rate", "warns"), [(100, False), (3000, True)])
def test_a_rate_that_was_never_reached_is_reported_but_an_outage_is_not(tmp_path, rate, warns):
    result = outcome(tmp_path, rate)
    assert any("was not reached" in line for line in report.lines(result)) == warns
    assert ("was not reached" in report.write(result).read_text()) == warns


def test_the_page_numbers_its_faults_and_explains_its_counts(tmp_path):
    page = report.write(outcome(tmp_path, 100)).read_text()
    assert ">1</td><td>kill<" in page
    assert page.count(">1</text>") == 2
    assert "<b>parts</b>" in page
    assert ">5000 ms<" in page


def test_a_crash_has_its_time_and_a_link_to_its_log(tmp_path):
    node = LiveNode("n1", tmp_path, SimpleNamespace(client_relay=0, peer_relay=0, host="127.0.0.1"), None)
    node.process = Process("n1", ["sh", "-c", "echo ready; echo 'panic: <nil>'; exit 3"], log=node.log)
    monitor = CrashMonitor(node, ["panic: "], lambda: 4.25)
    node.launch()
    node.process.wait_for_end(30)
    node.process = Process("n1", ["sleep", "60"], log=node.log)
    node.launch()
    node.kill()
    monitor.poll()
    monitor.poll()
    assert [each.text for each in monitor.crashes] == ["panic: <nil>", "exited with status 3", "killed by an injected fault"]
    page = report.write(replace(outcome(tmp_path, 100), crashes=monitor.crashes)).read_text()
    assert '4.25 s</td><td>n1</td>\n<td><code>panic: &lt;nil&gt;</code></td><td><a href="log">log</a>, line 2' in page
