"""What raftkv adds to a framework's resume harms no right program: it interrupts, cuts batches anew, and verifies."""

import os
import pickle
import signal

import pytest
import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import DTensor, Replicate, Shard
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.data import DataLoader

from raftkv.torch import checkpoint
from raftkv.torch._loop.digests import Digests
from raftkv.training.resume import manifests_in
from tests.frameworks import programs, tiny
from tests.frameworks.faults import Fault
from tests.frameworks.loops import mixing_in_a_plain_for
from tests.frameworks.programs import note
from tests.frameworks.worlds import Job, Nodes, learning_rates, trained

pytestmark = pytest.mark.filterwarnings("ignore")
each_program = pytest.mark.parametrize("program", ["loop", "transformers", "lightning"])


# --- evaluations


def validating(notice=0, before_optimizer=lambda _: None, **options):
    """Steps its scheduler and exports its model after the validation."""
    dist.init_process_group("gloo")
    model = DistributedDataParallel(tiny.network())
    optimizer = torch.optim.SGD(model.parameters(), 1)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    state = checkpoint.state_of(model, optimizer, scheduler=scheduler)
    with checkpoint.steps(state, "saved", total=4, every=2, generators=True, **options) as loop:
        for step in loop:
            model.train()(torch.ones(8)).backward()
            before_optimizer(step + 1)
            note("rate", optimizer.param_groups[0]["lr"])
            optimizer.step()
            for batch in loop.evaluating(range(3)):
                dist.all_reduce(model.module.eval()(torch.ones(8)).detach())
                if (step + 1, batch) == (notice, 0):
                    signal.raise_signal(signal.SIGTERM)
            scheduler.step()
            note("exported", step + 1)


def test_a_notice_in_an_evaluation_waits_for_the_rest_of_the_body(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, validating)
    worlds = job.run(notice=1), job.run(notice=4)
    assert learning_rates(*worlds) == [1, 0.5, 0.25, 0.125]
    assert [world.of("exported") for world in worlds] == [[1], [2, 3, 4]]


def test_a_survivor_saves_no_step_whose_body_has_not_ended(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, validating, nodes=2, survivors_save=True) as job:
        job.world(Fault(3, "evaluation"))
        assert learning_rates(job.world()) == [0.25, 0.125]


# --- verification


class Stamped(programs.Network):
    """Its extra state is a pickle that differs in each process."""

    def get_extra_state(self):
        return torch.tensor([*pickle.dumps(f"{os.getpid():09}")], dtype=torch.uint8)

    def set_extra_state(self, state):
        pass


class Swapping(programs.Module):
    """Has other weights from the start of `fit` until the training begins."""

    def on_fit_start(self):
        for each in self.parameters():
            each.data.neg_()

    on_train_start = on_fit_start


class SavingSwapped(programs.Module):
    """Its checkpoints have other weights, which it takes back when the training begins."""

    def on_save_checkpoint(self, checkpoint):
        checkpoint["state_dict"] = {name: -each for name, each in checkpoint["state_dict"].items()}

    def on_train_start(self):
        if self.global_step:
            Swapping.on_fit_start(self)


def with_class(framework, kind, **options):
    setattr(programs, kind.__base__.__name__, kind)
    programs.Script(**options).run(framework)


@pytest.mark.parametrize(
    ("framework", "kind"),
    [
        ("lightning", Swapping),
        ("lightning", SavingSwapped),
        ("transformers", Stamped),
        ("loop", Stamped),
    ],
)
def test_only_state_that_the_load_itself_loses_fails_a_job(endpoints, tmp_path, framework, kind):
    calm, job = (Job(endpoints, tmp_path / name, with_class, framework=framework, kind=kind) for name in ("calm", "stopped"))
    job.run(notice=3)
    resumed = job.run()
    assert resumed.weights == calm.run().weights != []
    assert ("not verified" in resumed.output) == (kind is Stamped), resumed.output


def with_histogram(*, by_hand):
    dist.init_process_group("gloo")
    state = {"histogram": torch.zeros(12, dtype=torch.int64), "noise": torch.Generator().manual_seed(dist.get_rank())}
    state["noise"] = programs.Draws(state["noise"])
    sampler = checkpoint.ElasticSampler(range(12), global_batch=6)
    loader = DataLoader(range(12), batch_sampler=sampler)

    def train(batches):
        state["histogram"][batches[0][0]] += 1
        note("samples", batches[0][0].tolist(), everywhere=True)
        note("noise", torch.rand(1, generator=state["noise"].generator).item(), everywhere=True)

    if by_hand:
        step = checkpoint.load(state, folder="saved", generators=True)
        train(next(sampler.read(loader, step)))
        checkpoint.save(state, "saved", step + 1)
        return
    with checkpoint.steps(state, "saved", total=dist.get_world_size() - 1, every=1, loader=loader) as loop:
        for _ in loop:
            train(loop.batches)


@pytest.mark.parametrize("by_hand", [False, True])
def test_values_of_each_rank_let_a_job_grow_if_raftkv_chooses_the_samples(endpoints, tmp_path, by_hand):
    job = Job(endpoints, tmp_path, with_histogram, by_hand=by_hand)
    small, large = job.run(2), job.run(3)
    assert "spares" not in small.output
    assert "WARNING: 2 ranks had their own histogram" in large.output
    assert trained(small, large) == dict.fromkeys(range(12), 1)
    assert len({*small.of("noise"), *large.of("noise")}) == 5


def drift_from_step_5(step):
    def drift(optimizer, *_):
        optimizer.param_groups[0]["params"][0].data += 0.01 * dist.get_rank()

    if step == 5:
        register_optimizer_step_post_hook(drift)


@each_program
def test_replicas_that_drift_are_saved_and_reported_and_displace_no_earlier_checkpoint(endpoints, tmp_path, program):
    job = Job(endpoints, tmp_path, program, global_batch=8, save_every=2, keep=2, before_optimizer=drift_from_step_5)
    assert job.run(2, notice=10).output.count("WARNING: the replicas have diverged") == 1
    folder = tmp_path / ("saved/lightning_logs" if program == "lightning" else "saved")
    assert sorted(each.step for each in manifests_in(str(folder))) == [2, 4, 8, 10]
    assert "resuming after step 10 " in job.run(2).output


def with_zero():
    from torch.distributed.optim import ZeroRedundancyOptimizer  # noqa: PLC0415  # its import warns

    dist.init_process_group("gloo")
    model = DistributedDataParallel(tiny.network())
    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam)
    for step in checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=2, every=2, generators=True):
        note("step", step)


def test_an_optimizer_that_cannot_be_saved_is_refused_before_the_first_step(endpoints, tmp_path):
    world = Job(endpoints, tmp_path, with_zero).run(2, fails=True)
    assert not world.of("step")
    assert "ConfigError: cannot save ZeroRedundancyOptimizer" in world.output


def gathering(tensors):
    """Notes the bytes that this rank sends to the first one for a save."""
    dist.init_process_group("gloo")
    gather = dist.gather_object

    def measured(obj, *args, **options):
        if b"torch.distributed.checkpoint" not in (data := pickle.dumps(obj)):  # torch's own plans
            note("bytes", len(data), everywhere=True)
        gather(obj, *args, **options)

    dist.gather_object = measured
    models = [torch.nn.Sequential(*(torch.nn.Linear(2, 2) for _ in range(tensors))) for _ in range(2)]
    checkpoint.save({"sharded": programs.sharded(models[0]), "replicated": DistributedDataParallel(models[1])}, "saved", 1)


def test_what_the_first_rank_gathers_for_digests_does_not_grow_with_the_tensors(endpoints, tmp_path):
    few, many = (Job(endpoints, tmp_path / f"{each:02}", gathering, tensors=each).run(2).of("bytes") for each in (1, 50))
    assert sum(few) == sum(many) > 0


def digests_of_shards():
    dist.init_process_group("gloo")
    mesh = init_device_mesh("cpu", (2, 2))
    for of_ranks in ([1, 2, 1, 2], [1, 2, 1, 2], [2, 1, 2, 1], [1, 3, 1, 3], [1, 2, 1, 3]):
        tensor = DTensor.from_local(torch.tensor([of_ranks[dist.get_rank()]]), mesh, [Replicate(), Shard(0)])
        note("digest", Digests.of({"it": tensor}).entries["it"])


def test_the_digest_of_a_sharded_tensor_has_each_shard_at_its_place(endpoints, tmp_path):
    first, again, swapped, changed, drifted = Job(endpoints, tmp_path, digests_of_shards).run(4).of("digest")
    assert first == again
    assert len({first, swapped, changed}) == 3
    assert drifted == "object:"


# --- changes of size


@pytest.mark.sampled(3)
@each_program
def test_other_batches_come_with_one_warning_that_names_the_way_to_forbid_them(endpoints, tmp_path, program):
    job = Job(endpoints, tmp_path, program, global_batch=16)
    outputs = [job.run(2, notice=1).output, job.run(2, notice=2).output, job.run(1).output]
    assert [each.count("raftkv: WARNING") for each in outputs] == [0, 0, 1]
    assert "4 batches of 4 samples in a step, instead of 2 batches of 4 samples" in outputs[2]
    assert "a fixed --nnodes" in outputs[2]


def test_a_rehearsal_remarks_that_the_larger_world_has_failed(rehearse):
    verdict = rehearse(mixing_in_a_plain_for, "grow", steps=6)["grow"]
    assert (verdict.result, verdict.detail) == ("same", "bit for bit; the job keeps its size")
    assert "A larger world has failed: RuntimeError" in verdict.remark


def test_a_size_that_has_trained_before_is_not_blamed_for_an_error(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, "loop")
    job.run(2, notice=1)
    job.run(1, notice=2)
    outputs = [job.run(workers, fails=True, before_optimizer=lambda _: 1 / 0).output for workers in (2, 3)]
    assert ["no step has succeeded" in each for each in outputs] == [False, True]


def test_a_size_that_has_failed_is_left_out_of_the_limit_of_the_next_world(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, "transformers", data="stream", max_steps=3, accumulation=4)
    assert "needs 1 or 2 or 4 workers" in job.run(1, notice=1).output
    job.run(2, fails=True, before_optimizer=lambda _: 1 / 0)
    assert "needs 1 or 4 workers" in job.run(1).output
