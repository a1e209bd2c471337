"""The generated programs find planted bugs in the transactions, ids, order and time limit of a queue."""

import pytest

from raftkv.errors import DuplicateItemError
from raftkv.recipes.producer import Producer
from raftkv.recipes.queue_job import Job
from raftkv.recipes.queue_keys import QueueKeys, item_name
from raftkv.recipes.requests import delete
from tests.chaos.sim.programs import finds, found_in, later, program_of, step


def plant_unfenced_put(monkeypatch):
    def add(producer, addition, original=Producer.add):
        addition.compare = []
        return original(producer, addition)

    monkeypatch.setattr(Producer, "add", add)


def plant_result_without_removal(monkeypatch):
    monkeypatch.setattr(QueueKeys, "removal", lambda keys, name: [delete(keys.claims + name)])


def plant_trusted_index(monkeypatch):
    def add(producer, addition, original=Producer.add):
        if seen.intersection(addition.ids):
            raise DuplicateItemError("q", addition.ids)
        seen.update(filter(None, addition.ids))
        return original(producer, addition)

    seen = set()
    monkeypatch.setattr(Producer, "add", add)


def plant_reversed_names(monkeypatch):
    monkeypatch.setattr("raftkv.recipes.producer.item_name", lambda position, **rest: item_name(position=9 - position, **rest))


def plant_no_time_limit(monkeypatch):
    monkeypatch.setattr(Job, "_expire", lambda _: None)


PUT = step("put_once", item_id="a", fence=None)


@pytest.mark.parametrize(
    ("plant", "found_by", "steps"),
    [
        (plant_unfenced_put, "not atomic", [step("put_once", item_id=None, fence=False)]),
        (plant_result_without_removal, "done twice", [PUT, step("claim"), step("fenced_done", whose="own", is_true=True)]),
        (plant_trusted_index, "task dropped", [PUT, step("get"), PUT]),
        (plant_reversed_names, "wrong order", [step("put_several", together=False, priority=0)]),
        (plant_no_time_limit, "limit ignored", [PUT, step("claim"), *later(3.5, step("manage", method="qsize"))]),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, plant, found_by, steps):
    program = program_of("queue", steps, max_attempts=2, time_limit=2.0)
    assert found_in(program) is None
    plant(monkeypatch)
    assert found_in(program) == found_by


def test_seeds_find_a_put_that_ignores_its_comparison(monkeypatch):
    plant_unfenced_put(monkeypatch)
    assert finds("not atomic", "queue")
