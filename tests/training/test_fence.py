"""The folder orders the worlds of a job, also those of different clusters."""

from itertools import count, permutations

import pytest

from raftkv.training.fence import Fence


@pytest.fixture
def world(tmp_path):
    clock = count()

    def start(token, agent, *, same_cluster=False, now=lambda: next(clock)):
        return Fence(str(tmp_path), "job", token, agent=agent, is_of_this_cluster=lambda _: same_cluster, now=now)

    return start


@pytest.mark.parametrize("token", [2, 6, 90])
def test_later_run_takes_the_folder_whatever_its_token_and_its_clock(world, token):
    old = world(6, "a")
    old.claim()
    new = world(token, "b", now=lambda: -100)
    new.claim()
    old.claim()
    assert (old.is_lost(), new.is_lost()) == (True, False)
    assert new.number > old.number


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_last_of_the_runs_that_found_an_empty_folder_keeps_it(world, order):
    runs = [world(90, "a"), world(6, "b"), world(6, "c")]
    for index in order:
        runs[index].claim()
    assert [each.is_lost() for each in runs] == [True, True, False]


@pytest.mark.parametrize("token", [2, 6, 8, 90])
def test_replaced_run_does_not_get_the_folder_back_by_restarting_its_workers(world, token):
    world(6, "a").claim()
    world(token, "b").claim()
    assert world(12, "a").is_lost()
    assert not world(12, "a new agent on the first cluster").is_lost()


@pytest.mark.parametrize("evidence", [True, None])
def test_agent_may_have_the_first_rank_again_in_a_later_world(world, evidence):
    world(6, "a").claim()
    world(8, "b").claim()
    assert not world(12, "a", same_cluster=evidence).is_lost()


def test_world_that_starts_after_its_successor_has_lost(world):
    world(8, "b").claim()
    assert world(6, "a", same_cluster=True).is_lost()


def test_number_exceeds_that_in_a_folder_without_claims(world, tmp_path):
    file = tmp_path / ".raftkv-world-job"
    file.write_text("6\n")
    fence = world(6, "a")
    fence.claim()
    assert (fence.number, int(file.read_text()), fence.is_lost()) == (7, 7, False)


@pytest.mark.parametrize("content", [b"", b"\xff", b"7", b"[[1]]", b'{"a": 1}', b"[null]"])
def test_damaged_claims_are_written_anew(world, tmp_path, content):
    old = world(6, "a")
    (tmp_path / ".raftkv-claims-job").write_bytes(content)
    world(6, "b").claim()
    assert old.is_lost()
