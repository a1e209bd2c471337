"""Survivors save the right state, or none, in programs with common habits."""

import os
from functools import partial
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import transformers
from torch.distributed.checkpoint import FileSystemWriter
from torch.distributed.checkpoint.state_dict import get_model_state_dict, set_model_state_dict

from raftkv.torch import checkpoint
from tests.frameworks import programs, tiny
from tests.frameworks.faults import Fault, die
from tests.frameworks.worlds import Nodes

pytestmark = pytest.mark.filterwarnings("ignore")


def loss_of(model, step):
    return model(tiny.samples()[step * 2 + dist.get_rank()][0]).square().sum()


def note_weights(*models):
    programs.note("weights", torch.cat([each.flatten() for model in models for each in model.parameters()]).tolist())


def calm_and_shaken(endpoints, folder, program, fault, **options):
    """An undisturbed world, one with the fault, and the one after that."""
    with Nodes(endpoints, folder / "calm", program, nodes=2, **options) as job:
        calm = job.world()
    with Nodes(endpoints, folder / "shaken", program, nodes=2, **options) as job:
        return calm, job.world(fault), job.world()


def busy_loop(before_optimizer=lambda _: None, *, accumulation=1, **options):
    """With two optimizers, clipping, an average of the weights, and a sum of the losses for the log."""
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(tiny.network())
    first = torch.optim.AdamW(model.module[0].parameters(), 0.1, fused=True)
    second = torch.optim.Adam(model.module[2].parameters(), 0.1, foreach=True)
    average, scheduler = torch.optim.swa_utils.AveragedModel(model.module), torch.optim.lr_scheduler.StepLR(first, 1, 0.9)
    state = checkpoint.state_of(
        model, first, head=checkpoint.state_of(model, second)["training"], average=average, rate=scheduler
    )
    with checkpoint.steps(state, "saved", total=12, every=4, survivors_save=True, generators=True, **options) as loop:
        for step in loop:
            (loss := loss_of(model, step)).backward()
            before_optimizer(step + 1)
            if (step + 1) % accumulation == 0:
                torch.nn.utils.clip_grad_norm_(model.parameters(), 1)
                first.step()
                second.step()
                model.zero_grad()
                dist.all_reduce(loss.detach())
                scheduler.step()
                average.update_parameters(model.module)
    note_weights(model, average)


def test_a_loop_that_saves_in_the_background_resumes_from_a_survivor(rehearse):
    kill = rehearse(partial(busy_loop, async_save=True), "kill", at=7)["kill"]
    assert (kill.detail, kill.resumed_after) == ("bit for bit", 7)


def test_a_loop_resumes_after_the_last_step_of_its_optimizers(endpoints, tmp_path):
    calm, first, second = calm_and_shaken(endpoints, tmp_path, busy_loop, Fault(7, "forward"), accumulation=2)
    assert second.weights == calm.weights != [], first.output + second.output
    assert "resuming after step 6 " in second.output


def evaluates_other_weights(before_optimizer=lambda _: None, *, survivors=True):
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(tiny.network())
    optimizer = torch.optim.Adam(model.parameters(), 0.1)

    def swap():
        model.train(not model.training)
        for each in model.parameters():
            each.data.neg_()

    with checkpoint.steps(
        checkpoint.state_of(model, optimizer), "saved", total=8, every=4, survivors_save=survivors, generators=True
    ) as loop:
        for step in loop:
            optimizer.zero_grad()
            loss_of(model, step).backward()
            before_optimizer(step + 1)
            optimizer.step()
            swap()
            for row in loop.evaluating(range(2)):
                dist.all_reduce(loss_of(model.module, row).detach())
            swap()
    note_weights(model)


def test_a_survivor_does_not_save_the_weights_of_an_evaluation(endpoints, tmp_path):
    calm, first, second = calm_and_shaken(endpoints, tmp_path, evaluates_other_weights, Fault(6, "evaluation"))
    assert second.weights == calm.weights != [], first.output + second.output


def test_a_planned_stop_does_not_save_the_weights_of_an_evaluation(rehearse):
    notice = rehearse(partial(evaluates_other_weights, survivors=False), "notice", at=6)["notice"]
    assert (notice.detail, notice.resumed_after) == ("bit for bit", 6)


class Parts:
    """Has its modules in a list, as programs with pipeline stages do."""

    def __init__(self, *modules):
        self.modules = [*modules]

    def state_dict(self):
        return get_model_state_dict(self.modules[0])

    def load_state_dict(self, state):
        set_model_state_dict(self.modules[0], state)


def sharded_parts():
    dist.init_process_group("gloo")
    model = programs.sharded(tiny.network())
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    with checkpoint.steps({"parts": Parts(model)}, "saved", total=12, every=4, survivors_save=True, generators=True) as loop:
        for step in loop:
            optimizer.zero_grad()
            loss_of(model, step).backward()
            optimizer.step()


def test_shards_inside_an_object_of_the_program_are_not_saved(rehearse, tmp_path):
    kill = rehearse(sharded_parts, "kill", at=7)["kill"]
    assert (kill.detail, kill.resumed_after) == ("bit for bit", 4)
    output = "".join(log.read_text() for log in tmp_path.glob("logs/undisturbed-node-*"))
    assert output.count("survivors cannot save, because the state has a DTensor") == 1


def plain_loop(before_optimizer, *, poisoned=0, dies_in_save=False, **options):
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(tiny.network())
    optimizer = torch.optim.Adam(model.parameters())
    with checkpoint.steps(
        checkpoint.state_of(model, optimizer), "saved", total=12, every=4, survivors_save=True, generators=True, **options
    ) as loop:
        for step in loop:
            optimizer.zero_grad()
            (loss_of(model, step) * (torch.nan if step + 1 == poisoned else 1)).backward()
            before_optimizer(step + 1)
            optimizer.step()
            if dies_in_save and step + 1 == 8 and dist.get_rank() == 0:
                FileSystemWriter.write_data = die
    note_weights(model)


def test_weights_that_are_not_numbers_do_not_replace_the_last_checkpoint(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, plain_loop, nodes=2, keep=1) as job:
        first, second = job.world(Fault(7, "forward"), poisoned=7), job.world()
    assert "resuming after step 4 " in second.output
    assert "the parameters contain NaN after step 7" in first.output


def test_a_loop_repeats_the_regular_save_that_a_failure_has_interrupted(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, plain_loop, nodes=2) as job:
        job.world(Fault(7, "", ranks=()), dies_in_save=True)
        assert "survivor-step-00000008" in job.world().output
    complete = sorted(path.parent.name[:13] for path in tmp_path.glob("saved/*/.metadata"))
    assert complete == ["step-00000004", "step-00000008", "step-00000012"]


def trainer(*, dies_in_save=False, **options):
    if dies_in_save and os.environ["RANK"] == "0":
        save = transformers.Trainer._save_optimizer_and_scheduler
        transformers.Trainer._save_optimizer_and_scheduler = lambda self, folder: (
            die() if Path(folder).name == "checkpoint-8" else save(self, folder)
        )
    programs.Script(adam=True, global_batch=8, options={"survivors_save": True}, **options).run("transformers")


def test_the_trainer_repeats_the_regular_save_that_a_failure_has_interrupted(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, trainer, nodes=2) as job:
        job.world(Fault(7, "", ranks=()), dies_in_save=True)
        assert "survivor-step-00000008" in job.world().output
    assert sorted(path.name for path in tmp_path.glob("saved/[cs]*")) == ["checkpoint-12", "checkpoint-8"]
    assert (tmp_path / "saved/checkpoint-8/optimizer.pt").exists()


class Averaging(programs.Module):
    def __init__(self, script):
        super().__init__(script)
        self.register_buffer("average", torch.zeros(1))

    def on_train_batch_end(self, *_):
        self.average.lerp_(self.network.layers[2].bias.detach(), 0.1)

    def on_train_end(self):
        programs.note("average", self.average.item())


def averaging(**options):
    programs.Module = Averaging
    programs.Script(adam=True, global_batch=8, evaluate=True, options={"survivors_save": True}, **options).run("lightning")


def test_lightning_s_step_includes_the_module_s_hook_at_its_end(endpoints, tmp_path):
    calm, first, second = calm_and_shaken(endpoints, tmp_path, averaging, Fault(6, "evaluation"))
    assert "resuming after step 6 " in second.output, first.output
    assert second.of("average") == calm.of("average") != []
    assert (second.weights, second.of("evaluated")) == (calm.weights, [6, 12])
