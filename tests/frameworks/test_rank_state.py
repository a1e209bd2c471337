"""Each rank of a loop gets its own random draws and values back."""

import os
import random
import signal
from contextlib import nullcontext
from functools import partial

import numpy as np
import pytest
import torch
import torch.distributed as dist
from accelerate import Accelerator
from torch.utils.data import DataLoader

from raftkv.torch import checkpoint
from raftkv.torch.worlds import in_each_world
from tests.campaigns import campaign
from tests.frameworks import tiny
from tests.frameworks.faults import Fault
from tests.frameworks.programs import Draws, note, sharded
from tests.frameworks.worlds import ANY_SAMPLES, Job, Nodes

pytestmark = pytest.mark.filterwarnings("ignore")


def drawing(habit="", notice=0, before_optimizer=lambda _: None, **options):
    """Has batch statistics and a mean loss, which differ between the ranks."""
    dist.init_process_group("gloo")
    rank, model = dist.get_rank(), tiny.network().insert(1, torch.nn.BatchNorm1d(16))
    wrapper = sharded(model) if habit == "sharded" else torch.nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    for seed in (torch.manual_seed, random.seed, np.random.seed):
        seed(0 if habit == "one seed" else rank)
    generator = torch.Generator().manual_seed(rank) if habit == "own generator" else torch.default_generator
    state = checkpoint.state_of(model, optimizer, loss=0.0)
    if "generator" in habit:
        state["draws"] = Draws(generator)
    with checkpoint.steps(state, "saved", total=8, every=4, **{"generators": True} | options) as loop:
        for step in loop:
            rows = torch.randint(320, (4,), generator=generator)
            note("draws", [step, rank, rows.tolist(), random.random(), np.random.rand()], everywhere=True)  # noqa: NPY002, TID251
            optimizer.zero_grad()
            with wrapper.no_sync() if habit == "local SGD" else nullcontext():
                loss = wrapper(tiny.samples()[rows][0]).square().mean()
                loss.backward()
            before_optimizer(step + 1)
            optimizer.step()
            state["loss"] += loss.item()
            if step + 1 == notice:
                signal.raise_signal(signal.SIGTERM)
    note("loss", [rank, state["loss"]], everywhere=True)


def draws(*worlds):
    return sorted(each for world in worlds for each in world.of("draws"))


def distinct(*worlds):
    """The number of different draws of torch, Python and NumPy."""
    return [len({str(each[column]) for each in draws(*worlds)}) for column in (2, 3, 4)]


@pytest.mark.parametrize("habit", ["own generator", "local SGD", *campaign([], ["sharded"])])
def test_each_rank_continues_its_draws_and_its_values(endpoints, tmp_path, habit):
    calm = Job(endpoints, tmp_path / "calm", drawing, habit=habit).run(2)
    job = Job(endpoints, tmp_path / "stopped", drawing, habit=habit)
    first, second = job.run(2, notice=3), job.run(2)
    assert draws(first, second) == draws(calm)
    assert sorted(second.of("loss")) == sorted(calm.of("loss"))
    assert "not verified" not in second.output
    assert ("diverged" in second.output) == (habit == "local SGD")
    assert "not restored" not in second.output


@pytest.mark.parametrize(
    ("habit", "wanted"), [("saves the global generator", 18), ("sharded", 18), *campaign([], [("one seed", 8)])]
)
def test_new_rank_repeats_the_draws_of_another_only_if_the_program_seeds_them_alike(endpoints, tmp_path, habit, wanted):
    job = Job(endpoints, tmp_path, drawing, habit=habit)
    worlds = job.run(2, notice=2), job.run(1, notice=4, variables=ANY_SAMPLES), job.run(3, variables=ANY_SAMPLES)
    assert distinct(*worlds) == [wanted] * 3
    assert ("not verified" in worlds[2].output) == (habit == "sharded")


@pytest.mark.parametrize("workers", [1, 2])
def test_new_rank_without_a_generator_of_its_own_is_refused(endpoints, tmp_path, workers):
    job = Job(endpoints, tmp_path, drawing, habit="own generator")
    job.run(workers, notice=3)
    assert "each rank has its own draws.state" in job.run(workers + 1, fails=True).output
    assert (
        "RAFTKV_UNVERIFIED='draws,samples'" in job.run(workers + 1, fails=True, variables={"RAFTKV_UNVERIFIED": "draws"}).output
    )
    assert job.run(workers + 1, variables={"RAFTKV_UNVERIFIED": "draws,samples"}).of("loss")


@pytest.mark.parametrize(("habit", "resumed"), [("", 6), ("own generator", 4)])
def test_survivor_gives_no_rank_the_draws_of_another(endpoints, tmp_path, habit, resumed):
    with Nodes(endpoints, tmp_path, drawing, nodes=2, habit=habit, survivors_save=True) as job:
        first, second = job.world(Fault(6, "forward")), job.world()
    assert f"resuming after step {resumed} " in second.output, first.output
    trained = [each for each in draws(first) if each[0] < resumed] + draws(second)
    assert len({str(each[2]) for each in trained}) == 16


def counting(notice=0, *, has_loader=True, stride=0, **options):
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Embedding(24, 2))
    optimizer = torch.optim.Adam(model.parameters())
    state = checkpoint.state_of(model, optimizer, tokens=0, seed=dist.get_rank())
    loader = DataLoader(range(24), batch_sampler=checkpoint.ElasticSampler(range(24), global_batch=6))
    with checkpoint.steps(
        state, "saved", total=3, every=3, loader=loader if has_loader else None, generators=True, **options
    ) as loop:
        for step in loop:
            for rows, weight in loop.batches if has_loader else [(torch.tensor([step]), 1)]:
                (model(rows).mean() * weight).backward()
            optimizer.step()
            state["tokens"] += dist.get_rank()
            state["seed"] += stride
            note("seed", state["seed"], everywhere=True)
            if step + 1 == notice:
                signal.raise_signal(signal.SIGTERM)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("has_loader", "workers"), [(False, 2), (True, 1), *campaign([], [(False, 1), (True, 2)])])
def test_loop_grows_with_a_counter_and_a_new_rank_keeps_its_seed(endpoints, tmp_path, has_loader, workers):
    job = Job(endpoints, tmp_path, counting, has_loader=has_loader)
    assert "stay spares" not in job.run(workers, notice=2).output
    grown = job.run(workers + 1, variables={} if has_loader else ANY_SAMPLES)
    assert sorted(grown.of("seed")) == [*range(workers + 1)]
    assert ("had their own tokens." in grown.output) == (workers > 1)


def test_new_rank_is_refused_if_an_integer_differs_from_the_start_and_advances(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, counting, stride=2, has_loader=False)
    assert "each rank has its own seed" in job.run(2, notice=2, survivors_save=True).output
    assert "has its own seed, and only" in job.run(3, fails=True).output


def evaluating_on_one_rank(evaluator, total, **options):
    """The best loss begins as a number, and becomes a tensor on the rank that evaluates."""
    dist.init_process_group("gloo")
    state = {"best": 1e9, "metrics": {"best": None}}
    for step in checkpoint.steps(state, "saved", total=total, every=1, generators=True, **options):
        note("best", [dist.get_rank(), repr(state["best"]), repr(state["metrics"]["best"])], everywhere=True)
        if dist.get_rank() == evaluator:
            state["best"] = state["metrics"]["best"] = torch.tensor(0.5 + step)


@pytest.mark.parametrize(("evaluator", "async_save"), [(0, False), (1, True)])
def test_value_may_be_a_tensor_on_one_rank_and_a_number_on_another(endpoints, tmp_path, evaluator, async_save):
    job = Job(endpoints, tmp_path, evaluating_on_one_rank, evaluator=evaluator, async_save=async_save)
    job.run(2, total=1)
    resumed = job.run(2, total=2)
    wanted = [[evaluator, "tensor(0.5000)", "tensor(0.5000)"], [1 - evaluator, "1000000000.0", "None"]]
    assert sorted(resumed.of("best")) == sorted(wanted)
    assert "raftkv: WARNING" not in resumed.output
    assert len(job.run(3, total=3, variables=ANY_SAMPLES).of("best")) == 3


class Mean:
    def __init__(self):
        self.values = torch.rand(100)

    def state_dict(self):
        dist.all_reduce(total := self.values.clone())
        return {"values": total / dist.get_world_size()}

    def load_state_dict(self, state):
        self.values = state["values"]


def reducing():
    dist.init_process_group("gloo")
    if checkpoint.load(state := {"mean": Mean()}, folder="saved", generators=True):
        state["draws"] = Draws(torch.Generator().manual_seed(dist.get_rank()))
        checkpoint.save(state, "saved", 2)
    checkpoint.save(state, "saved", 1 + 2 * ("draws" in state))


def test_state_may_differ_by_rounding_if_that_is_accepted_and_a_save_limits_the_size(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, reducing)
    assert "stay spares" not in job.run().output
    assert "the load has not restored mean.values" in job.run(3, fails=True).output
    output = job.run(3, variables={"RAFTKV_UNVERIFIED": "mean,samples"}).output
    assert output.count("needs at most 3 workers") == 1


def by_hand(**options):
    if os.environ["WORLD_SIZE"] != "1":
        dist.init_process_group("gloo")
    torch.manual_seed(0)
    state = {"weight": torch.zeros(1)}
    step = checkpoint.load(state, folder="saved", **{"generators": True} | options)
    note("draws", torch.rand(1).item())
    checkpoint.save(state, "saved", step + 1)


def test_load_restores_the_generators_on_request(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, by_hand)
    first, plain, restored = job.run(), job.run(generators=False), job.run(generators=True)
    assert draws(first) == draws(plain) != draws(restored)


def test_load_refuses_another_number_of_workers(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, by_hand)
    job.run()
    assert "cannot resume on 2 workers instead of 1" in job.run(2, fails=True).output
    assert job.run(2, variables=ANY_SAMPLES).of("draws")


def accelerated(*, prepares_scheduler=False, decay=0.9, dropout=0.0, notice=0):
    """The recipe of docs/training/custom-loop.md."""
    accelerator = Accelerator(cpu=True)
    assert accelerator.num_processes == int(os.environ["WORLD_SIZE"])
    model, data = tiny.network().insert(1, torch.nn.Dropout(dropout)), tiny.samples()
    optimizer = torch.optim.Adam(model.parameters(), 0.01)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: decay**step)
    state = checkpoint.state_of(model, optimizer, scheduler=scheduler)
    model, optimizer = accelerator.prepare(model, optimizer)
    if prepares_scheduler:
        scheduler = accelerator.prepare(scheduler)
    loader = DataLoader(data, batch_sampler=checkpoint.ElasticSampler(data, global_batch=12))
    with checkpoint.steps(state, "saved", total=14, every=4, loader=loader) as loop:
        for step in loop:
            optimizer.zero_grad()
            for (inputs, wanted), weight in loop.batches:
                accelerator.backward(torch.nn.functional.mse_loss(model(inputs), wanted) * weight)
            optimizer.step()
            scheduler.step()
            if step + 1 == notice:
                signal.raise_signal(signal.SIGTERM)


def staying(**options):
    in_each_world(accelerated)(**options)


@pytest.mark.parametrize(("check", "dropout"), [("grow", 0.0), *campaign([], [("kill", 0.2)])])
def test_recipe_for_accelerate_trains_the_same_with_workers_that_stay(rehearse, check, dropout):
    verdict = rehearse(partial(staying, dropout=dropout), check, at=6)[check]
    assert (verdict.result.name, verdict.resumed_after) == ("SAME", 6)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("decay", [0.9, 1])
def test_prepared_scheduler_keeps_the_size_unless_its_rate_is_constant(endpoints, tmp_path, decay):
    job = Job(endpoints, tmp_path, accelerated, prepares_scheduler=True, decay=decay)
    for world in (job.run(1, notice=3), job.run(2, fails=decay != 1)):
        assert ("leave the scheduler out of prepare()" in world.output) == (decay != 1)


def reshuffling(notice=0):
    torch.manual_seed(0)
    order = []
    for step in checkpoint.steps({"weight": torch.zeros(1)}, "saved", total=6, every=3, generators=False):
        order = order or torch.randperm(6).tolist()
        note("sample", order[step])
        if step + 1 == notice:
            signal.raise_signal(signal.SIGTERM)


def test_loop_that_repeats_its_first_shuffle_finds_its_place(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, reshuffling)
    first, second = job.run(notice=3), job.run()
    assert sorted(first.of("sample") + second.of("sample")) == [*range(6)]


def drawing_and_staying():
    in_each_world(drawing)("one seed")


def test_loop_that_draws_its_batches_trains_the_same_with_workers_that_stay(rehearse):
    verdict = rehearse(drawing_and_staying, "kill", at=3, steps=6)["kill"]
    assert (verdict.result.name, verdict.resumed_after) == ("SAME", 3)


def reshuffling_with_noise(notice=0):
    torch.manual_seed(0)
    order = []
    for step in checkpoint.steps({"weight": torch.zeros(1)}, "saved", total=6, every=3, generators=True):
        order = order or torch.randperm(6, generator=torch.Generator().manual_seed(0)).tolist()
        note("sample", order[step] + torch.rand(1).item())
        if step + 1 == notice:
            signal.raise_signal(signal.SIGTERM)


def test_loop_whose_shuffle_has_its_own_generator_also_continues_its_other_draws(endpoints, tmp_path):
    job, undisturbed = (Job(endpoints, tmp_path / name, reshuffling_with_noise) for name in "ab")
    assert job.run(notice=3).of("sample") + job.run().of("sample") == undisturbed.run().of("sample")
