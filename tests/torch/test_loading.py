"""A new process that has got a state, from a checkpoint or from a survivor, trains as the old one would have."""

import copy
from array import array
from collections import deque, namedtuple
from types import SimpleNamespace

import pytest
import torch
import torch.distributed.checkpoint as dcp

from raftkv.errors import ConfigError
from raftkv.torch._loop.load_planner import load_checkpoint
from raftkv.torch._loop.staging import write_async
from raftkv.torch._loop.state import load_state_dicts, state_dicts, values_of
from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch._survival.handover import _load_and_verify
from raftkv.torch._survival.transfer import Copy
from raftkv.torch.checkpoint import save
from tests.torch.trainings import Training

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is", "ignore:TypedStorage")


@pytest.mark.parametrize("source", ["checkpoint", "background", "survivor"])
@pytest.mark.parametrize(
    "habit", ["plain optimizer", "wrapper", "list", "dictionary", "integer keys", "unused parameter", "frozen at first"]
)
def test_training_continues_exactly(tmp_path, capsys, habit, source):
    old, new = Training(habit), Training(habit)
    old.train()
    if source == "checkpoint":
        dcp.save(old.state, checkpoint_id=tmp_path)
        load_checkpoint(new.state, str(tmp_path))
    elif source == "background":
        write_async({key: values_of(each) for key, each in old.state.items()}, str(tmp_path), None)()
        load_checkpoint(new.state, str(tmp_path))
    else:
        load_state_dicts(new.state, copy.deepcopy(state_dicts(old.state)))
    assert new.model.bias.requires_grad == (habit != "frozen at first")
    assert new.train() == old.train()
    assert "WARNING" not in capsys.readouterr().err


@pytest.mark.parametrize(("habit", "is_trained"), [("plain optimizer", False), ("unused parameter", True)])
def test_survivor_goes_back_to_the_moments_of_a_checkpoint(tmp_path, habit, is_trained):
    training = Training(habit)
    if is_trained:
        training.train()
    dcp.save(training.state, checkpoint_id=tmp_path)
    wanted = training.train()
    load_checkpoint(training.state, str(tmp_path))
    assert training.train() == wanted


def test_entries_that_the_state_does_not_have_yet_fail_unless_they_are_accepted(tmp_path, monkeypatch):
    dcp.save({"averages": {"weight": torch.ones(1)}, "step": 1, "unwanted": 1}, checkpoint_id=tmp_path)
    with pytest.raises(ConfigError, match=r"RAFTKV_UNVERIFIED='averages\.weight'"):
        load_checkpoint({"averages": {}, "step": 0}, str(tmp_path))
    monkeypatch.setenv("RAFTKV_UNVERIFIED", "averages.weight")
    assert "step" in load_checkpoint({"averages": {}, "step": 0}, str(tmp_path))


@pytest.mark.parametrize(("first", "saved"), [([torch.zeros(1)], [torch.ones(1)]), ([], [0.5, 0.25])])
def test_list_of_the_program_stays_part_of_the_state(tmp_path, first, saved):
    state = {"losses": first}
    load_checkpoint(state, save({"losses": saved}, tmp_path, 1))
    assert state["losses"] is first
    assert first == saved


@pytest.mark.parametrize(
    ("first", "saved"),
    [(None, torch.ones(1)), (0.0, torch.tensor(2)), (None, {"0.bias": torch.ones(1)}), ([], [{"loss": 0.5}, {"loss": 0.25}])],
)
def test_placeholder_gets_the_saved_value(tmp_path, first, saved):
    state = {"best": first, "inner": {7: copy.copy(first)}}
    load_checkpoint(state, save({"best": saved, "inner": {7: saved}}, tmp_path, 1))
    assert state == {"best": saved, "inner": {7: saved}}


def test_placeholder_gets_no_keys_whose_type_is_lost(tmp_path):
    with pytest.raises(dcp.CheckpointException, match="Missing key"):
        load_checkpoint({"counts": None}, save({"counts": {7: 1}}, tmp_path, 1))


def test_save_before_the_first_step_of_an_optimizer_changes_nothing(tmp_path):
    calm, old, new = (Training("") for _ in range(3))
    new.optimizer.register_step_post_hook(lambda optimizer, *_: optimizer.param_groups[0].update(step=1))  # as apex does
    load_checkpoint(new.state, save(old.state, tmp_path, 1))
    assert calm.train() == old.train() == new.train()


@pytest.fixture(params=["checkpoint", "background", "survivor"])
def resume(request, tmp_path, capsys):
    """Passes the values of one state to another, and returns the log."""

    def run(old, new):
        if request.param == "survivor":
            _load_and_verify(new, Copy.of(None, state_dicts(old), old, []))
        else:
            values = VerifiedState(old).prepare_save(str(tmp_path), {})
            write_async(values, str(tmp_path), None)() if request.param == "background" else dcp.save(
                values, checkpoint_id=tmp_path
            )
            VerifiedState(new).load(str(tmp_path), 1, {})
        return capsys.readouterr().err

    return run


Pair = namedtuple("Pair", "first second")  # noqa: PYI024  # as programs write it


def test_containers_of_the_program_are_filled(resume):
    def containers(values):
        inner = Pair(deque(values), 1)
        return {"a": deque(values, 5), "b": {*values}, "c": bytearray(values), "d": array("i", values), "e": {"f": [inner]}}

    state = containers([7])
    passed = [*state.values(), state["e"]["f"][0].first]
    assert "WARNING" not in resume(saved := containers([1, 2]), state)
    assert passed == [*saved.values(), deque([1, 2])]


def test_arrays_of_the_program_are_filled(resume):
    numpy = pytest.importorskip("numpy")
    first, second = numpy.zeros(2), numpy.zeros(2).reshape(1, 2)
    state = {"a": first, "same": first, "b": [second]}
    assert "WARNING" not in resume({"a": first + 1, "same": first + 1, "b": [second + 2]}, state)
    assert (first.tolist(), second.tolist(), state["same"] is first) == ([1, 1], [[2, 2]], True)


def test_program_that_assigns_new_arrays_reads_them_from_the_state(resume):
    numpy = pytest.importorskip("numpy")
    data = numpy.arange(4)
    state = dict.fromkeys("ab", numpy.zeros(1)) | {"batch": data[:2], "history": numpy.zeros(0)}
    saved = {"a": numpy.ones(1), "b": numpy.full(1, 2.0), "batch": data[2:], "history": numpy.ones(3)}
    resume(saved, state)
    assert {key: each.tolist() for key, each in state.items()} == {key: each.tolist() for key, each in saved.items()}
    assert data.tolist() == [0, 1, 2, 3]


def test_object_that_cannot_be_filled_is_replaced_in_the_state(resume):
    state = {"meter": SimpleNamespace(count=1), "in": [deque([1], 1)]}
    resume({"meter": SimpleNamespace(count=2), "in": [deque([1], 2)]}, state)
    assert (state["meter"].count, state["in"][0].maxlen) == (2, 2)
