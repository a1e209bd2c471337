"""What the cluster concludes from the failures and the tests of links that nodes report."""

import pytest

from raftkv.pb.rendezvous import Evidence
from raftkv.training.round_end.compat import CONNECTION_ERROR, EVIDENCE_STEP_MS, ROUND_START_MS
from tests.server.state.jobs.jobs import Jobs, settings

LOST = {"reason": f"rank 0{CONNECTION_ERROR}", "failed_at_ms": ROUND_START_MS + Evidence.LOST_PEER * EVIDENCE_STEP_MS}


def world(nodes, *, without_link="", **limits):
    jobs = Jobs(settings(1, len(nodes), **limits))
    for node in nodes:
        jobs.join(node, link="" if node in without_link else f"{node}:1", loopback=f"name of {node}")
    return jobs


def run_tests(jobs, is_broken):
    """As the agents do, which report again when they are put on the panel."""
    for node in 2 * jobs.world():
        status = jobs.look(node)
        for test in status.link_tests:
            test.error = "refused" if is_broken(node, test.node) else ""
        if status.on_link_panel or any(test.error for test in status.link_tests):
            jobs.report(node, "LINKS", link_tests=status.link_tests)
    return jobs.restarted().look()


@pytest.mark.parametrize(
    ("nodes", "is_broken", "problem", "unreachable"),
    [
        ("abcdef", lambda _, to: to == "e", "the links of e fail with 3 nodes", "e"),
        ("abcdef", lambda node, _: node == "f", "the links of f fail with 3 nodes", "f"),
        ("abc", lambda *pair: "a" in pair, "the links of a fail with 2 nodes", "a"),
        ("abcdef", lambda *_: True, "the links between all 4 tested nodes fail", ""),
        ("abcdef", lambda *pair: pair == ("b", "c"), "b cannot connect to c at c:1: refused; the other direction works", ""),
        ("abcd", lambda node, to: (node < "c") != (to < "c"), "4 links between 4 tested nodes fail", ""),
        ("ab", lambda *_: True, "a cannot connect to b", ""),
    ],
)
def test_node_is_blamed_only_if_it_fails_with_several_that_reach_each_other(nodes, is_broken, problem, unreachable):
    jobs = world(nodes)
    status = run_tests(jobs, is_broken)
    assert status.link_problem.startswith(problem)
    assert status.unreachable_node == unreachable
    assert not run_tests(jobs, lambda *_: False).link_problem


def test_agents_of_earlier_versions_and_departed_ones_stay_untested():
    jobs = world("abcd", without_link="d")
    assert not run_tests(jobs, lambda *pair: "d" in pair).link_problem
    assert run_tests(jobs, lambda *pair: "b" in pair).link_problem
    jobs.die("b")
    jobs.report("a", "LINKS", link_tests=[{"node": "b", "link": "b:1", "error": "refused"}])
    assert (jobs.look().link_problem, jobs.look("a").on_link_panel) == ("", False)


def test_job_that_progresses_gets_no_warning_about_links():
    jobs = world("abc")
    jobs.report("a", "PROGRESS", step=1)
    assert not run_tests(jobs, lambda *_: True).link_problem


@pytest.mark.parametrize(("errors", "remaining"), [("AAA", "abc"), ("AAB", "bc")])
def test_same_error_on_all_nodes_counts_for_none(errors, remaining):
    jobs = world("abc", max_node_failures=1)
    token = jobs.look().token
    for node, error in zip("abc", errors, strict=True):
        jobs = jobs.restarted()
        jobs.join(node, after=token, failure="exit code 1", error=error, error_on_all_workers=True)
    assert "".join(sorted(jobs.world())) == remaining
    assert (jobs.look().reason == "all ranks raised the same error: A") == (errors == "AAA")


def test_repeated_report_is_not_that_of_another_node():
    jobs = world("ab")
    token = jobs.look().token
    reasons = [jobs.report(node, "FATAL", token, error="A").reason for node in "aab"]
    assert reasons == ["a failed", "a failed", "ranks on all nodes raised the same error: A"]


def test_cause_replaces_the_lost_connection_that_has_exceeded_a_limit():
    jobs = world("ab", max_rounds_without_progress=1)
    token = jobs.look().token
    assert not jobs.look().loopback
    assert jobs.report("a", "FAILURE", **LOST).loopback == "name of a"
    status = jobs.restarted().report("b", "FATAL", token, reason="no data", failed_at_ms=ROUND_START_MS + 9000)
    assert (status.reason, status.loopback) == ("no progress in 1 rounds: b failed: no data", "")


@pytest.mark.parametrize("has_left", [False, True])
def test_death_explains_a_lost_connection_unless_it_follows_the_exit_of_that_node(has_left):
    jobs = world("ab")
    jobs.report("a", "FATAL", **LOST)
    if has_left:
        jobs.leave("a")
    jobs.die("b")
    assert jobs.look().reason.startswith("b died; ") != has_left


def out_of_memory(free, line=9):
    return f"OutOfMemoryError: CUDA out of memory. GPU 0 has {free} free. See (cuda.html) (train.py:{line} in main)"


@pytest.mark.parametrize(
    ("third", "remaining"),
    [
        (out_of_memory("0 bytes"), "abc"),
        (out_of_memory("0 bytes", line=12), "bc"),
        ("KeyError (train.py:9 in main)", "bc"),
        ("", "bc"),
    ],
)
def test_out_of_memory_at_one_line_of_all_nodes_counts_for_none(third, remaining):
    jobs = world("abc", max_node_failures=1)
    token = jobs.look().token
    for node, error in zip("abc", [out_of_memory("1.25 GiB"), out_of_memory("88.00 MiB"), third], strict=True):
        jobs = jobs.restarted()
        jobs.join(node, after=token, failure="exit code 1", error=error)
    assert "".join(sorted(jobs.world())) == remaining
