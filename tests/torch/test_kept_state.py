"""The state that a staying worker keeps, and its link to the agent, without processes."""

import copy
import os
import socket
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

from raftkv.errors import RaftKVError, RoundOverError
from raftkv.torch import checkpoint
from raftkv.torch._launch.agent_link import ADDRESS, WorkerLinks, connect_to_agent
from raftkv.torch._loop.state import load_state_dicts, state_dicts
from raftkv.torch._survival import handover as handover_module
from raftkv.torch._survival import transfer
from raftkv.torch._survival.handover import KeptState
from raftkv.torch._survival.transfer import Copy, Label


@pytest.fixture
def run():
    run = Mock(step=0, first_job_step=0, training=SimpleNamespace(folder="folder", name="1"))
    run.client.job().place.token = 1
    return run


@pytest.fixture
def handover():
    return Mock(**{"furthest.return_value": None})


@pytest.fixture
def kept(handover):
    kept = KeptState()
    kept.begin_world(handover)
    return kept


def new_state():
    model = torch.nn.Linear(2, 1)
    return checkpoint.state_of(model, torch.optim.SGD(model.parameters(), lr=0.1))


def test_step_whose_collective_an_abort_has_ended_on_a_gpu_is_not_offered(kept, handover, run, monkeypatch):
    weights = torch.zeros(1)
    whole = kept.watch(run, {"weights": weights})
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "current_stream", lambda: SimpleNamespace(synchronize=kept.seal))
    weights += 1
    with pytest.raises(RoundOverError):
        whole.step_done(1)
    kept.keep()
    kept.offer()
    handover.offer.assert_called_once_with(0, 1)


@pytest.mark.parametrize(("counts", "expected"), [(True, 1), (False, 0)])
def test_state_is_copied_after_its_offer_if_that_counts(kept, handover, run, counts, expected):
    weights = torch.ones(1)
    kept.watch(run, {"weights": weights})
    handover.offer.return_value = counts
    kept.offer()
    kept.keep()
    weights.zero_()
    handover.furthest.return_value = SimpleNamespace(origin=1, step=0)
    kept.begin_world(handover)
    kept.restore(run, {"weights": (new := torch.zeros(1))}, None)
    assert (new.item(), handover.decline.called) == (expected, not counts)


def test_scaler_of_an_interrupted_step_unscales_the_gradients_of_the_next_one(kept, run):
    state = new_state() | {"scaler": (scaler := torch.amp.GradScaler("cpu"))}
    model, optimizer = state["training"].both

    def step():
        scaler.scale(model(torch.ones(2))).backward()
        scaler.step(optimizer)

    kept.watch(run, state)
    kept.seal()
    with pytest.raises(RoundOverError):
        step()
    kept.keep()
    step()
    assert model.bias.grad.item() == 1


def test_model_returns_to_the_modes_in_which_its_loop_began(kept, run):
    model = torch.nn.Sequential(torch.nn.Linear(2, 1), torch.nn.Linear(1, 1).eval().requires_grad_(False))
    kept.watch(run, {"model": model})
    model[0].eval().requires_grad_(False)
    model[1].train().requires_grad_()
    model(torch.ones(2)).backward()
    kept.keep()
    assert [(each.training, each.bias.requires_grad, each.bias.grad) for each in model] == [
        (True, True, None),
        (False, False, None),
    ]


class Kept:
    """A model with Adam whose world has ended after a step."""

    def __init__(self, kept, handover, run):
        self.model = torch.nn.Linear(2, 1)
        self.optimizer = torch.optim.Adam(self.model.parameters())
        self.state = checkpoint.state_of(self.model, self.optimizer)
        self.step()
        self.values, self.address = copy.deepcopy(state_dicts(self.state)), self.moment().data_ptr()
        kept.watch(run, self.state)
        kept.keep()
        handover.furthest.return_value = SimpleNamespace(origin=1, step=0)
        kept.begin_world(handover)

    def moment(self):
        return self.optimizer.state[self.model.weight]["exp_avg"]

    def assert_restored(self):
        for now, before in zip(state_dicts(self.state)["training"], self.values["training"], strict=True):
            torch.testing.assert_close(now.get("state", now), before.get("state", before), rtol=0, atol=0)

    def step(self):
        self.model(torch.ones(2)).backward()
        self.optimizer.step()

    def load_in_place(self):
        """As `torch.distributed.checkpoint.load` does."""
        self.state["training"].state_dict()["optimizer"]["state"]["weight"]["exp_avg"].fill_(7)

    def overwrite_weights(self):
        self.model.weight.data.fill_(7)


@pytest.mark.parametrize(("use", "is_copied"), [(Kept.overwrite_weights, False), (Kept.step, True), (Kept.load_in_place, True)])
def test_moments_are_copied_only_if_the_program_uses_its_optimizer_before_they_are_restored(
    kept, handover, run, use, is_copied
):
    old = Kept(kept, handover, run)
    use(old)
    assert kept.restore(run, old.state, None) is not None
    kept.watch(run, old.state)
    kept.unwatch()
    old.assert_restored()
    assert (old.moment().data_ptr() != old.address) == is_copied
    assert not old.optimizer._optimizer_step_pre_hooks


@pytest.mark.parametrize("through_data", [False, True])
def test_moments_that_the_program_has_changed_directly_are_not_restored(
    kept, handover, run, capsys, *, monkeypatch, through_data
):
    monkeypatch.setenv("RANK", "0")
    old = Kept(kept, handover, run)
    (old.moment().data if through_data else old.moment()).zero_()
    old.step()
    assert kept.restore(run, old.state, SimpleNamespace(step=0)) is None
    assert "has changed the state of its optimizer" in capsys.readouterr().err


def test_write_that_the_sample_of_a_moment_misses_is_found_by_its_digest(kept, handover, run, monkeypatch):
    monkeypatch.setattr(transfer, "SAMPLED_VALUES", 1)
    old = Kept(kept, handover, run)
    old.moment().data[0, 1] = 7
    with pytest.raises(RaftKVError, match=r"not restored training\.optimizer\.state\.0\.exp_avg:"):
        kept.restore(run, old.state, None)


def test_world_that_ends_between_the_loading_and_the_first_step_leaves_a_copy_of_its_own(kept, handover, run):
    old = Kept(kept, handover, run)
    kept.restore(run, old.state, None)
    kept.keep()
    old.step()
    kept.begin_world(handover)
    kept.restore(run, old.state, None)
    old.assert_restored()


@pytest.fixture
def wire(monkeypatch):
    """What has been sent, and not received yet."""

    def receive(buffer, _rank):
        if not wire:
            raise torch.distributed.DistError("the sender has died")
        buffer.copy_(wire.pop(0))
        return Mock()

    wire = []
    monkeypatch.setattr(transfer, "collective_device", lambda: torch.device("cpu"))
    monkeypatch.setattr(torch.distributed, "send", lambda sent, _rank: wire.append(sent))
    monkeypatch.setattr(torch.distributed, "send_object_list", torch.distributed.send)
    monkeypatch.setattr(torch.distributed, "recv_object_list", lambda into, _rank: into.__setitem__(slice(None), wire.pop(0)))
    monkeypatch.setattr(torch.distributed, "irecv", receive)
    return wire


def test_transfer_uses_the_memory_of_the_weights_that_fit_and_delivers_all_values(wire):
    def build(seed):
        torch.manual_seed(seed)
        model = torch.nn.Sequential(torch.nn.Linear(64, 64), torch.nn.Linear(64, 64), torch.nn.BatchNorm1d(64))
        model[1].weight = model[0].weight
        model.transposed, model.empty = map(torch.nn.Parameter, (torch.randn(3, 2).T, torch.empty(0)))
        return {"model": model, "alias": {"bias": model[0].bias.detach()}}

    source, new = build(1), build(2)
    Copy.of(None, state_dicts(source), source, ()).send(1)
    values = Copy.receive(None, 0, new).values()
    torch.testing.assert_close(values, state_dicts(source), rtol=0, atol=0)
    assert values["model"]["0.weight"].data_ptr() == new["model"][0].weight.data_ptr()
    assert values["alias"]["bias"].data_ptr() != new["model"][0].bias.data_ptr()


def test_fused_optimizer_goes_on_exactly_with_weights_whose_channels_are_last(wire):
    def build():
        model = torch.nn.Conv2d(2, 3, 4).to(memory_format=torch.channels_last)
        return checkpoint.state_of(model, torch.optim.Adam(model.parameters(), fused=True))

    def step(state):
        model, optimizer = state["training"].both
        optimizer.zero_grad()
        model(torch.arange(32.0).view(1, 2, 4, 4)).square().sum().backward()
        optimizer.step()
        return model.weight

    step(source := build())
    Copy.of(None, state_dicts(source), source, ()).send(1)
    load_state_dicts(new := build(), Copy.receive(None, 0, new).values())
    assert step(new).equal(step(source))


def test_received_copy_stays_as_it_was_sent_if_the_model_converts_its_weights_while_loading(wire):
    def negate(_model, values, *_):
        values["weight"] = -values["weight"]

    source, new = ({"model": torch.nn.Linear(2, 1)} for _ in range(2))
    source["model"].register_state_dict_post_hook(negate)
    new["model"].register_load_state_dict_pre_hook(negate)
    Copy.of(None, state_dicts(source), source, ()).send(1)
    received = Copy.receive(None, 0, new)
    load_state_dicts(new, received.values())
    torch.testing.assert_close(received.cloned().values(), state_dicts(source), rtol=0, atol=0)


def test_interrupted_transfer_leaves_frozen_weights_alone(wire):
    source, new = ({"model": torch.nn.Linear(2, 1).requires_grad_(False)} for _ in range(2))
    before = copy.deepcopy(state_dicts(new))
    Copy.of(None, state_dicts(source), source, ()).send(1)
    wire.pop()
    with pytest.raises(torch.distributed.DistError):
        Copy.receive(None, 0, new)
    torch.testing.assert_close(state_dicts(new), before, rtol=0, atol=0)


def test_model_of_an_interrupted_transfer_does_not_start_from_nothing_after_an_earlier_training(
    kept, handover, run, wire, monkeypatch
):
    source, new = new_state(), new_state()
    label = Label(1, 5, 5, ("folder", "1"), 2, handover_module._layout(source))
    Copy.of(label, state_dicts(source), source, ()).send(0)
    wire.pop()
    with monkeypatch.context() as patch:
        patch.setattr(handover_module, "_gathered", lambda mine: [mine, (label, label.layout, True)])
        patch.setattr(handover_module, "world_rank", lambda: 0)
        with pytest.raises(torch.distributed.DistError):
            kept.restore(run, new, None)
    kept.keep()
    kept.begin_world(handover)
    kept.watch(run, new_state())
    kept.unwatch()
    with pytest.raises(RaftKVError, match="must start from nothing"):
        kept.restore(run, new, None)


def test_later_training_does_not_start_from_nothing_if_its_survivors_die_before_it_is_restored(
    kept, handover, run, monkeypatch
):
    """DDP may have copied their weights by then."""
    survivor = Label(1, 5, 5, ("folder", "2"), 2, 0), 0, False
    with monkeypatch.context() as patch:
        patch.setattr(handover_module, "_gathered", lambda mine: [mine, survivor])
        assert kept.restore(run, new_state(), SimpleNamespace(step=9)) is None
    kept.watch(run, new_state())
    kept.unwatch()
    kept.keep()
    kept.begin_world(handover)
    kept.watch(run, new_state())
    kept.unwatch()
    run.training.name = "2"
    with pytest.raises(RaftKVError, match="must start from nothing"):
        kept.restore(run, new_state(), None)


def test_model_that_a_world_has_loaded_may_begin_the_next_training_of_the_program(kept, handover, run):
    state = new_state()
    kept.watch(run, state)
    kept.keep()
    kept.begin_world(handover)
    with pytest.raises(RaftKVError, match="must start from nothing"):
        kept.restore(run, state, None)
    kept.watch(run, state)
    assert kept.restore(run, state, None) is None


def test_new_worker_whose_world_has_ended_before_it_had_the_state_does_not_start_from_nothing(kept, handover, run, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(handover_module, "place_from", lambda: SimpleNamespace(restarts=1))
        patch.setattr(torch.distributed, "is_initialized", lambda: True)
        kept.keep()
    kept.begin_world(handover)
    with pytest.raises(RaftKVError, match="must start from nothing"):
        kept.restore(run, new_state(), None)


@pytest.mark.parametrize("line", [b"GET / HTTP/1.1\n", b"\xff\n", b"[]\n", b"{}\n", b""])
def test_agent_ignores_a_connection_that_is_not_from_a_worker(line):
    with closing(WorkerLinks()) as links, socket.socket(socket.AF_UNIX) as other:
        os.environ.update(links.environment(3))
        other.connect("\0" + os.environ[ADDRESS].partition("/")[0])
        other.sendall(line)
        other.shutdown(socket.SHUT_WR)
        with closing(connect_to_agent()):
            links.poll()
            other.setblocking(False)
            assert (list(links.links), other.recv(1)) == ([3], b"")
