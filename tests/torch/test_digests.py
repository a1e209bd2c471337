"""What the verification of a load refuses, warns about, and lets pass, in this process."""

import random

import numpy as np
import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch.optim.lr_scheduler import CosineAnnealingLR, LinearLR, SequentialLR

from raftkv.errors import ConfigError
from raftkv.torch._loop.digests import Digests, digest_of, verify
from raftkv.torch._loop.verified_state import VerifiedState
from raftkv.torch.checkpoint import state_of
from tests.torch.trainings import Training, Wrapper

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is", "ignore:TypedStorage")


def restart(old, new, folder):
    dcp.save(VerifiedState(old).prepare_save(str(folder), {}), checkpoint_id=folder)
    VerifiedState(new).load(str(folder), 1, {})


@pytest.mark.parametrize(
    "habit", ["plain optimizer", "wrapper", "list", "dictionary", "integer keys", "unused parameter", "frozen at first"]
)
@pytest.mark.parametrize("is_trained", [False, True])
def test_right_program_is_verified_without_a_message(tmp_path, capsys, habit, is_trained):
    old, new = Training(habit), Training(habit)
    if is_trained:
        old.train()
    restart(old.state, new.state, tmp_path)
    assert not capsys.readouterr().err
    assert new.train() == old.train()


class Forgetful(Wrapper):
    def load_state_dict(self, state):
        self.parts[0].load_state_dict(state["parts"][0])


def test_forgotten_optimizer_is_refused_and_the_way_out_works(tmp_path, monkeypatch, capsys):
    old, new = Training(""), Training("")
    old.train()
    states = [{"all": Forgetful(each.model, each.optimizer)} for each in (old, new)]
    with pytest.raises(ConfigError, match=r"all.parts.1.state.0.exp_avg.*RAFTKV_UNVERIFIED='all.parts.1.state'"):
        restart(*states, tmp_path / "a")
    monkeypatch.setenv("RAFTKV_UNVERIFIED", "other, all.parts.1.state")
    restart(*states, tmp_path / "b")
    assert "not verified" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("saved", "live", "message"),
    [
        ({"weight": torch.ones(2)}, {"weight": torch.ones(2).half()}, "not verified"),
        ({"unknown": range(2)}, {"unknown": range(2)}, "not verified"),
    ],
)
def test_an_entry_that_cannot_be_compared_is_reported(capsys, saved, live, message):
    verify(Digests.of({"it": saved}), {"it": live})
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(("saved", "live"), [(torch.ones(2), torch.zeros(2)), (0.1, 0.2)])
def test_any_changed_entry_fails_unless_it_is_accepted(monkeypatch, saved, live):
    with pytest.raises(ConfigError, match=r"has not restored it\.value.*RAFTKV_UNVERIFIED='it\.value'"):
        verify(Digests.of({"it": {"value": saved}}), {"it": {"value": live}})
    monkeypatch.setenv("RAFTKV_UNVERIFIED", "it.value")
    verify(Digests.of({"it": {"value": saved}}), {"it": {"value": live}})


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.bool, torch.complex64])
def test_digest_depends_on_each_value_and_not_on_the_layout(dtype):
    tensor = torch.ones(300, 200).triu().to(dtype)
    other = tensor.T.contiguous().T
    assert digest_of(other) == digest_of(tensor)
    other[151, 77] = 1
    assert digest_of(other) != digest_of(tensor)


@pytest.mark.parametrize(
    "make", [random.Random, np.random.default_rng, np.random.RandomState, lambda seed: torch.Generator().manual_seed(seed)]
)
def test_generator_in_the_state_is_restored_in_place(tmp_path, make):
    new = make(2)
    restart({"draws": make(1)}, {"draws": new}, tmp_path)
    assert digest_of(new) == digest_of(make(1)) != digest_of(make(2))


def test_checkpoint_without_digests_loads_and_says_so(tmp_path, capsys):
    dcp.save({"weight": torch.ones(1)}, checkpoint_id=tmp_path)
    state = {"weight": torch.zeros(1)}
    VerifiedState(state).load(str(tmp_path), 1, {})
    assert state["weight"] == 1
    assert "not verified" in capsys.readouterr().err


@pytest.mark.filterwarnings("ignore:The epoch parameter")  # SequentialLR of torch 2.6 passes it
def test_schedule_continues_if_its_rate_is_a_tensor(tmp_path):
    def build():
        model = torch.nn.Linear(2, 1)
        optimizer = torch.optim.Adam(model.parameters(), torch.tensor(0.1))
        model(torch.ones(2)).backward()
        phases = [LinearLR(optimizer), CosineAnnealingLR(optimizer, 9)]
        return state_of(model, optimizer, scheduler=SequentialLR(optimizer, phases, [2]))

    def train(scheduler):
        for _ in range(3):
            scheduler.optimizer.step()
            scheduler.step()
        return scheduler.get_last_lr()

    old, new = build(), build()
    train(old["scheduler"])
    restart(old, new, tmp_path)
    assert train(new["scheduler"]) == train(old["scheduler"])
