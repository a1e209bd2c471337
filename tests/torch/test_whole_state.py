"""The state of the last finished step, while the next one runs."""

import copy
import threading

import pytest
import torch

from raftkv.errors import RoundOverError
from raftkv.torch._loop.state import as_checkpoint, holders_of, load_state_dicts, state_dicts
from raftkv.torch._survival.finished_step import NotWholeError, WholeState
from raftkv.torch.checkpoint import state_of


class Generator:
    def state_dict(self):
        return {"state": torch.get_rng_state()}

    def load_state_dict(self, state):
        torch.set_rng_state(state["state"])


class Training:
    def __init__(self, optimizer=torch.optim.Adam):
        torch.manual_seed(0)
        self.model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.BatchNorm1d(4), torch.nn.Dropout())
        self.head = torch.nn.Linear(4, 1)
        self.optimizer, self.second = optimizer(self.model.parameters(), 0.1), torch.optim.Adam(self.head.parameters())
        self.scheduler = torch.optim.lr_scheduler.ExponentialLR(self.optimizer, 0.9)
        self.scaler, self.seen = torch.amp.GradScaler("cpu", growth_interval=1), torch.zeros(())
        others = {name: getattr(self, name) for name in ("head", "second", "scheduler", "scaler", "seen")}
        self.state = state_of(self.model, self.optimizer, random=Generator(), **others)
        self.whole = WholeState(lambda: state_dicts(self.state), holders_of(self.state))
        self.steps = 0
        self.step()

    def backward(self):
        self.optimizer.zero_grad()
        self.second.zero_grad()
        self.seen += 1
        self.scaler.scale(self.head(self.model(torch.randn(8, 4))).square().mean()).backward()

    def step(self):
        self.backward()
        self.finish()

    def finish(self):
        self.scaler.step(self.optimizer)
        self.scaler.step(self.second)
        self.scaler.update()
        self.scheduler.step()
        self.steps += 1
        self.whole.step_done(self.steps)

    def values(self):
        return copy.deepcopy(state_dicts(self.state))


def assert_same(found, wanted):
    if isinstance(wanted, dict):
        assert found.keys() == wanted.keys()
        found, wanted = [found[key] for key in wanted], list(wanted.values())
    if isinstance(wanted, list):
        for each in zip(found, wanted, strict=True):
            assert_same(*each)
    else:
        assert torch.equal(found, wanted) if isinstance(wanted, torch.Tensor) else found == wanted


def test_an_interrupted_step_is_repeated_as_if_it_had_not_begun():
    undisturbed = Training()
    undisturbed.step()
    wanted, training = undisturbed.values(), Training()
    training.backward()
    training.optimizer.param_groups[0]["lr"] = 7
    with training.whole.held() as last:
        assert last.step == 1
    load_state_dicts(training.state, last.state)
    training.step()
    assert_same(training.values(), wanted)


@pytest.mark.parametrize("optimizer", [torch.optim.Adam, torch.optim.SGD])
def test_the_checkpoint_of_the_last_step_is_that_of_a_regular_save(optimizer):
    training = Training(optimizer)
    wanted = copy.deepcopy(training.state["training"].state_dict())
    training.backward()
    training.optimizer.zero_grad()
    with training.whole.held() as last:
        assert_same(as_checkpoint(training.state, last.state)["training"], wanted)


def test_parameters_and_moments_are_not_copied():
    training = Training()
    with training.whole.held() as last:
        model, optimizer = last.state["training"]
    weight = training.model[0].weight
    assert model["0.weight"].data_ptr() == weight.data_ptr()
    assert optimizer["state"][0]["exp_avg"].data_ptr() == training.optimizer.state[weight]["exp_avg"].data_ptr()


@pytest.mark.parametrize("optimizer", ["optimizer", "second"])
def test_the_state_is_not_whole_from_any_optimizer_s_step_on(optimizer):
    training = Training()
    training.backward()
    getattr(training, optimizer).step()
    with pytest.raises(NotWholeError, match="step 2 was interrupted"), training.whole.held():
        pass


def test_the_state_is_whole_within_a_closure():
    training = Training()

    def closure():
        training.backward()
        with training.whole.held() as last:
            assert last.step == 1

    training.optimizer.step(closure)
    with pytest.raises(NotWholeError, match="step 2 was interrupted"), training.whole.held():
        pass


def test_an_optimizer_waits_for_a_reader():
    training = Training()
    wanted, stepping = training.values(), threading.Thread(target=training.step)
    with training.whole.held() as last:
        stepping.start()
        stepping.join(0.2)
        assert_same(last.state, wanted)
    stepping.join()
    assert training.steps == 2


def test_a_reader_waits_for_the_end_of_a_step_that_has_begun():
    training = Training()
    training.backward()
    training.optimizer.step()
    finishing = threading.Timer(0.05, training.finish)
    finishing.start()
    with training.whole.held(60) as last:
        assert last.step == 2
    finishing.join()


@pytest.mark.parametrize(
    "change", [lambda weight: weight.detach()[0, 0].add_(1), lambda weight: weight.data.mul_(2)], ids=["counted", "data"]
)
def test_a_change_outside_the_optimizer_is_noticed(change):
    training = Training()
    with pytest.raises(NotWholeError, match="outside optimizer"), training.whole.held():
        change(training.model[0].weight)


def test_without_an_optimizer_everything_is_copied():
    model = torch.nn.Linear(1, 1)
    whole, wanted = WholeState(model.state_dict, [model]), copy.deepcopy(model.state_dict())
    whole.step_done(1)
    model.weight.data.add_(1)
    with whole.held() as last:
        assert_same(last.state, wanted)


def test_a_sealed_state_stays_whole():
    training = Training()
    wanted = training.values()
    training.whole.seal()
    with pytest.raises(RoundOverError):
        training.step()
    with training.whole.held() as last:
        assert_same(last.state, wanted)
