"""With node_multiple, every world has a multiple of that many nodes, and the others are spares."""

import pytest

from raftkv.client.jobs.settings import job_settings
from raftkv.errors import ConfigError, InvalidArgumentError
from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import Jobs, settings


def running(nodes):
    jobs = Jobs(settings(2, 6, node_multiple=2))
    jobs.join_all(*nodes)
    jobs.ring("LAST_CALL")
    return jobs


def test_the_remaining_node_is_a_spare_and_stops_no_world():
    jobs = running("abc")
    assert (jobs.world(), jobs.role("c"), jobs.look().waiting, jobs.look().spares) == (["a", "b"], "SPARE", 0, 1)


def test_all_nodes_are_notified_when_the_spares_are_enough_for_a_larger_world():
    jobs, notified = running("abc"), []
    token = jobs.look().token
    jobs.rendezvous.on_moved = notified.append
    jobs.join("d")
    assert (len(notified), jobs.look().waiting, jobs.role("c")) == (1, 2, "WAITING")
    jobs.join_all("a", "b", after=token)
    assert jobs.world() == ["a", "b", "c", "d"]


@pytest.mark.parametrize("restart", [False, True])
def test_a_survivor_without_a_place_becomes_a_spare_whose_death_is_no_failure(restart):
    jobs = running("abcd")
    token = jobs.look().token
    jobs.die("b")
    jobs.join_all("a", "c", "d", after=token)
    jobs = jobs.restarted() if restart else jobs
    assert (jobs.world(), jobs.role("d")) == (["a", "c"], "SPARE")
    jobs.join("a", after=jobs.look().token)
    jobs.die("d")
    assert (jobs.look().restarts, jobs.look().reason) == (1, "a joined again")


def test_a_spare_replaces_a_dead_node():
    jobs = running("abcde")
    token = jobs.look().token
    jobs.die("b")
    jobs.join_all("a", "c", "d", after=token)
    assert jobs.world() == ["a", "e", "c", "d"]


def test_a_spare_does_not_excuse_a_failed_worker():
    jobs = running("abc")
    assert jobs.report("a", "FAILURE", failed_at_ms=1).restarts == 1


def test_a_node_with_another_multiple_is_rejected():
    jobs = Jobs(settings(2, 6))
    jobs.join("a")
    with pytest.raises(InvalidArgumentError, match="node_multiple is 0, not 2"):
        jobs.join("b", more_settings=pb.JobSettings(node_multiple=2))


def test_sizes_that_are_no_multiples_are_refused():
    with pytest.raises(ConfigError, match="node_multiple=4: the job has 2 to 8 nodes; write multiples of 4"):
        job_settings(2, 8, {"node_multiple": "4"})
    with pytest.raises(InvalidArgumentError, match="multiples of node_multiple=4"):
        Jobs(settings(4, 6)).join("a", more_settings=pb.JobSettings(node_multiple=4))
